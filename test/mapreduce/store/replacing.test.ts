/** Tests that a job which replaces a view either has the result that its author means, or leaves the view alone. */
import { expect } from 'chai'
import { fromKv, type JobOutput, toArray, toKv } from '../../../src/index.js'
import { defineJob } from '../../../src/mapreduce/index.js'
import { collect } from '../../integration/views/support.js'
import { failureOf } from '../../support/conditions.js'
import { type OwnJobs, openWithJobs } from '../support/own-jobs.js'

const map = 'map: ({ value }, { emit }) => emit(value.customer, value.total)'
const mapText = 'map: ({ value }, { emit }) => emit(value.customer, value.name)'
const reduce = 'reduce: (key, values) => [...values].length'
const mapDoc = (body: string) => `map(doc, { emit }) { ${body} }`
const withId = (body: string) => `map({ value: doc }, { emit }) { ${body} }, ${reduce}`
const withHelper = (test: string) =>
  `((isOrder) => (doc, { emit }) => isOrder(doc) && emit('ada', 1))((doc) => ${test})`
const couchCount = '((keys, v, re) => re ? v.reduce((a, b) => a + b) : v.length)'
const couchKeyCount = couchCount.replace('v.length', 'keys.length')
const bound = (reduce: string, mapping = mapText) => `${mapping}, reduce: (${reduce}).bind(null)`
const wrapped = (wrapper: string, inner = couchCount, mapping = mapText) =>
  `${mapping}, reduce: ((inner) => ${wrapper})(${inner})`
const couchList = '(keys, v, re) => [...new Set(re ? v.flat() : v)].length'
const adapted = (call: string, old: string) =>
  `map: ((old) => ({ value }, { emit }) => { ${call} })(${old}), reduce: (k, v) => new Set(v).size`
const mongoMap = 'function (emit) { emit(this.customer, this._id) }'
const counting = "(k, v, c) => { c.counter('keys').add(1); return inner(k, v, c) }"
const habits: Record<string, [definition: string, outcome: unknown]> = {
  length: [`${map}, reduce: (key, values) => values.length`, 3],
  index: [`${map}, reduce(key, v) { let sum = 0; for (let i = 0; i < v.length; i++) sum += v[i]; return sum }`, 60],
  mean: [`${map}, reduce(key, v) { let sum = 0; for (const each of v) sum += each; return sum / v.length }`, 20],
  first: [`${map}, sortValues: (total) => -total, reduce: (key, v) => v[0] + [...v].length`, 33],
  'own-name': [`map({ value }, { emit }) { emit(value.customer, this.name.length) }, reduce: (key, v) => v[0]`, 8],
  'index-after-loop': [`${map}, reduce: (key, v) => [...v].length + v[0]`, /only once/],
  'for-in': [`${map}, reduce(key, v) { let sum = 0; for (const i in v) sum += v[i]; return sum }`, /not an array/],
  generator: [`${map}, *reduce() { yield 1 }`, /value.* is an object of type/],
  json: [`${map}, reduce: (key, v) => JSON.parse(JSON.stringify(v))[2]`, 30],
  methods: [`${map}, reduce: (key, v) => v.reduce((a, b) => a + b) + [].concat(v)[2] + String(v).length`, 98],
  'method-after-loop': [`${map}, reduce: (key, v) => [...v].length + v.slice().length`, /only once/],
  'keys-length': [`${map}, reduce: (keys) => keys.length`, /not a list of keys/],
  'context-after-url': [`${map}, reduce(k, v, c) { const url = 'https://' + k; c && c.emit(k, url.length) }`, 11],
  'required-context': [`${map}, reduce(k, v, c) { if (!c) return; return 4 }`, 4],
  'logged-flag': [`${mapText}, reduce(k, v, rereduce = false) { String(rereduce); return rereduce ? 0 : v.length }`, 3],
  'array-test': [`${map}, reduce: (k, v) => structuredClone(v.length === undefined ? [...v] : v)[2]`, 30],
  'logged-values': [`${map}, reduce(k, v) { const all = [...v]; JSON.stringify({ v }) + v; return all.length }`, 3],
  'read-values': [`${map}, reduce: (k, v) => ({ count: [...v].length, v })`, /value.* is an object of type/],
  'two-passes': [`${map}, reduce: (k, v) => v.length + Math.max(...v) - Math.min(...v)`, 23],
  'half-this': [
    `map(doc, { emit }) { emit(doc.value.customer, this.total) }, ${reduce}`,
    /field of the record's value/,
  ],
  'short-flag': [`${mapText}, reduce(k, v, re) { if (re) return v[0]; return v.length }`, 3],
  'guarded-context': [`${map}, reduce(k, v, context) { if (context) context.emit(k, 5) }`, 5],
  'half-document': [
    `map(doc, { emit }) { if (doc.total > 0) emit(doc.value.customer, 1) }, ${reduce}`,
    /field of the record's value/,
  ],
  'default-value': [`map({ key, total = 1 }, { emit }) { emit('ada', 1) }, ${reduce}`, 3],
  'not-a-number': [`${map}, reduce: (key, v) => v[0].total + 1`, /NaN/],
  'no-return': [`${map}, reduce(key, values) { [...values].length }`, /add `return`/],
  rereduce: [`${mapText}, reduce(keys, v, rereduce) { return rereduce ? v[0] : v.length }`, 3],
  'rereduce-after-combine': [
    `${map}, combine: (a, b) => a + b, reduce: (keys, v, rereduce) => rereduce ? [...v].reduce((a, b) => a + b) : 0`,
    60,
  ],
  fallback: [`map: (record, { emit }) => emit(record.customer ?? record.value.customer, 1), ${reduce}`, 3],
  'own-state': [`map(record, { emit }) { this.total ??= 1; emit('ada', 1) }, ${reduce}`, 3],
  'one-not-a-number': [`${map}, reduce(key, v, { emit }) { emit('bob', 0 / 0); return 7 }`, /NaN/],
  document: [`map(doc, { emit }) { if (doc.total) emit(doc.customer, 1) }, ${reduce}`, /field of the record's value/],
  this: [`map() { if (this.total) emit(this.customer, 1) }, ${reduce}`, /field of the record's value/],
  'returned-pair': [`map: ({ value }) => [value.customer, 1], ${reduce}`, /call emit/],
  'array-key': [`map: ({ value }, { emit }) => emit([value.customer], 1), ${reduce}`, /JSON.stringify/],
  clone: [`${map}, reduce: (key, v) => structuredClone(v)[2]`, 30],
  'keys-or-sum': [`${map}, reduce: (keys, v, re) => re ? v.reduce((a, b) => a + b) : keys.length`, /list of keys/],
  'keys-or-ones': [`${mapDoc("emit('ada', 1)")}, reduce: (keys, v, re) => re ? v[0] + v[1] + v[2] : keys.length`, 3],
  id: [`${mapDoc("emit('' + doc._id, doc.value.total)")}, ${reduce}`, /the record's key/],
  row: [`map({ doc }, { emit }) { if (doc) emit(doc.customer, 1) }, ${reduce}`, /the record's value/],
  in: [`${mapDoc("if ('total' in doc) emit(doc.customer, 1)")}, ${reduce}`, /the record's value/],
  own: [`${mapDoc("if (doc.hasOwnProperty('total')) emit(doc.key, 1)")}, ${reduce}`, /the record's value/],
  fields: [`${mapDoc('for (const name in doc) emit(name, typeof doc[name])')}, ${reduce}`, /the record's value/],
  'in-source': [`${mapDoc("if ('key' in doc) emit('ada', 1)")}, ${reduce}`, 3],
  helper: [`map: ${withHelper('doc.total > 0 || doc.customer')}, ${reduce}`, /the record's value/],
  'helper-with-fallback': [`map: ${withHelper('doc.total ?? doc.value.total')}, ${reduce}`, 3],
  'key-or-ones': [
    `${mapDoc("emit('ada', 1); emit('ada', 1)")}, reduce(k, v, re) { return re ? v.length : k.length }`,
    6,
  ],
  'keys-mean': [`${map}, reduce: (keys, v) => v[0] / keys.length`, /list of keys/],
  'inner-return': [`${map}, reduce(k, v) { v.reduce(function (a, b) { if (a) { return a + b } }) }`, /add `return`/],
  'is-array': [`${map}, reduce: (k, v) => Array.isArray(v) ? v[0] : 0`, 10],
  'passed-flag': [`${mapText}, reduce: (k, v, rereduce) => ((flag) => flag ? 0 : v.length)(rereduce)`, 3],
  'value-id': [`${mapDoc("emit('' + doc.value._id, 1)")}, ${reduce}`, /the record's key/],
  'id-as-fallback': [`${mapDoc('emit(doc.value.customer ?? doc.value._id, 1)')}, ${reduce}`, 3],
  prose: [`${mapDoc("emit('ada', 'in this range') /* not Object.keys(doc) */")}, ${reduce}`, 3],
  'bound-flag': [bound(couchCount), 3],
  'bound-flag-and-keys': [bound(couchKeyCount), /list of keys/],
  'flag-in-rest': [wrapped('async (...all) => await inner(...all)'), 3],
  'flag-in-arguments': [wrapped('function () { return inner.apply(this, arguments) }'), 3],
  'flag-in-helper': [wrapped('(k, v, context) => inner(k, v, context)'), 3],
  'bound-flag-over-ones': [bound(couchCount, mapDoc("emit('ada', 1)")), 3],
  'bound-keys-over-ones': [bound(couchKeyCount, mapDoc("emit('ada', 1)")), 3],
  'bound-guard': [bound('(k, v, c) => { if (!c) throw new Error(); return 4 }'), 4],
  'bound-optional-context': [bound('(k, v, c) => c ? c.attempt : 9'), 1],
  'flag-in-reflect': [wrapped('(...all) => Reflect.apply(inner, null, all)'), 3],
  'guard-and-helper': [bound('((inner) => (k, v, c) => c ? inner(k, v, c) : 0)((k, v, c) => c.attempt)'), 1],
  'flag-after-bound-argument': [wrapped('((factor, k, v, re) => factor * inner(k, v, re)).bind(null, 2)'), 6],
  'member-of-context': [bound("(k, v, c) => 'params' in c ? 2 : 0"), 2],
  'flag-in-proxy': [wrapped('new Proxy(inner, {})'), 3],
  'flag-in-method': [wrapped('(function (k, v, c) { return this.inner(k, [...v], c) }).bind({ inner })'), 3],
  'flag-and-context': [wrapped(counting), /pass false/],
  'flag-with-equal-branches': [wrapped(counting, '(k, v, re) => re ? Math.max(...v) : Math.max(0, ...v)', map), 30],
  'flag-over-counts': [
    wrapped(
      counting,
      '(k, v, re) => re ? [...v].reduce((a, b) => a + b.n, 0) : v.length',
      mapDoc("emit('ada', { n: 1 })"),
    ),
    3,
  ],
  'flag-by-position': [wrapped('(...all) => inner(all[0], all[1], all[2])'), 3],
  'flag-in-table': [
    wrapped('((views, name) => (k, v, r) => views[name].reduce(k, v, r))({ a: { reduce: inner } }, "a")'),
    3,
  ],
  'flag-in-classes': [
    wrapped(`{
      class Base { #inner = inner; reduce(k, v, r) { return this.#inner(k, v, r) } }
      const view = new (class extends Base { reduce(k, v, r) { return super.reduce(k, v, r) } })()
      return view.reduce.bind(view)
    }`),
    3,
  ],
  'flag-first': [wrapped('(k, v, re) => inner(re, v)', '(re, v) => re ? 0 : v.length'), 3],
  'flag-fourth': [wrapped('(k, v, re) => inner(2, [[k, 0]], v, re)', '(n, k, v, re) => re ? 0 : n * v.length'), 6],
  'flag-in-copy': [wrapped('(k, v, c) => inner(k, v, { ...c, day: 1 })'), /pass false/],
  'context-beside-flag': [wrapped('(k, v, c) => inner(c.attempt, v, c)', '(n, v, c) => c ? n : 0'), 1],
  'flag-and-position': [wrapped('(...all) => all[2].attempt && inner(...all)'), /pass false/],
  'flag-from-adapter': [wrapped('(k, v, c) => c.emit(k, inner(k, v, false))'), 3],
  'bound-option': [
    `${map}, reduce: ((a, b, isOn, k, v, ...rest) => isOn ? rest[0].attempt : 0).bind(null, 0, 0, true)`,
    1,
  ],
  'id-in-comment': [withId("/* was emit(doc._id, 1) */ emit('ada', 1)"), 3],
  'id-beside-output': [withId("emit('ada', 1); delete doc._id; String(doc._id)"), 3],
  'optional-id': [withId("const id = doc._id; emit('ada', id ? id : 1)"), 3],
  'id-of-alias': [withId('emit(JSON.stringify([doc.customer, doc._id]), 1)'), /the record's key/],
  'counted-id': [withId('emit(doc.customer, doc._id)'), 3],
  'distinct-id': [`${mapDoc("emit('ada', doc.value._id)")}, reduce: (k, v) => new Set(v).size`, /the record's key/],
  'partial-results': [`${mapDoc("emit('ada', { sum: 5 })")}, reduce: (k, v, re) => re ? v[0].sum : v[0]`, 5],
  'no-partial-results': [`${map}, reduce: (k, v, re) => re ? v[0].sum : v[0]`, 10],
  'keys-in-helper': [
    wrapped('(keys, v, re) => re ? v[0] : inner(keys)', '(keys) => keys.length', mapDoc("emit('ada', 1)")),
    1,
  ],
  'minified-guard': [`${map}, reduce(k,v,c){if(c)return 4}`, 4],
  'no-key': [`${map}, reduce: values => values.length`, /reduce\(key, values\)/],
  'id-in-variable': [withId("const id = doc._id; emit('ada' + id, 1)"), /the record's key/],
  'leftover-this': [
    `map({ value }, { emit }) { if (this.total) emit(value.customer, 1) }, ${reduce}`,
    /record's value/,
  ],
  'doc-or-value': [`${mapDoc('emit((doc.doc?doc.doc:doc.value).customer, 1)')}, ${reduce}`, 3],
  'one-key-or-list': [`${map}, reduce: (keys, v) => Array.isArray(keys) ? keys.length : v[0]`, 10],
  'empty-keys': [`${map}, reduce: (keys, v) => keys.length === 0 ? 0 : v[0]`, 10],
  'unused-count': [wrapped('(k, v, c) => c.params ? inner(k, v, c) : 7'), 7],
  'flag-equals-true': [wrapped(counting, '(k, v, re) => re === true ? 0 : v.length'), 3],
  'flag-and-hooks': [
    wrapped(
      '(...all) => { [(k, v, c) => c.emit.name].forEach((hook) => hook(...all)); return inner(...all) }',
      couchCount,
      mapDoc("emit('ada', 1)"),
    ),
    3,
  ],
  'flag-and-trap': [wrapped('new Proxy(inner, { apply: (f, _, all) => all[2].attempt * f(...all) })'), /pass false/],
  'option-with-default': [`${map}, reduce: (k, v, round = true) => round ? 1 : 1.5`, 1],
  'reduce-as-combine': [
    `${mapDoc("emit('ada', 1); emit('ada', 1)")}, ...((f) => ({ combine: f, reduce: f }))((k, v) => v.length ?? 0)`,
    /two values/,
  ],
  'no-return-with-params': [`${map}, reduce(k, v, { params }) { v.length * params }`, /add `return`/],
  'items-or-counts': [`${map}, reduce: ${couchCount}`, /both branches/],
  'items-or-lists': [`${mapDoc("emit('ada', [1, 2])")}, reduce: ${couchList}`, /both branches/],
  'listed-items': [`${map}, reduce: ${couchList}`, 3],
  'joined-lists': [`${mapDoc("emit('ada', [1])")}, reduce: (k, v, re) => re ? v.flat()[0] : v.flat()[1]`, 1],
  'reset-flag': [`${map}, reduce(k, v, rereduce) { rereduce = false; return rereduce ? 0 : v.length }`, 3],
  'strict-flag': [`${map}, reduce: (k, v, re) => re === true ? 0 : v.length`, 3],
  'key-in-helper': [wrapped('(k, v, re) => re ? v[0] : inner(k)', '(k) => k.length', mapDoc("emit('ada', 1)")), 1],
  'logged-keys': [`${map}, reduce(keys, v) { const log = String; log(keys.length); return v[0] }`, 10],
  'logarithm-of-keys': [`${map}, reduce: (keys) => Math.log(keys.length)`, /list of keys/],
  'unused-combine': [`${mapDoc("if (doc.key === '10') emit('ada', 1)")}, combine: (key, values) => 0, ${reduce}`, 1],
  'no-return-after-throw': [`${map}, reduce(k, v) { if (!k) throw new Error(); v.length }`, /add `return`/],
  'id-in-mongo-map': [adapted('old.call(value, emit)', mongoMap), /the record's key/],
  'id-in-couch-map': [adapted('old(value, emit)', '(d, e) => e(d.customer, d._id)'), /the record's key/],
  'id-from-adapter': [adapted('old.call({ ...value, _id: value.at }, emit)', mongoMap), 3],
  'id-in-result': [`${mapDoc("emit('ada', { id: doc.value._id })")}, reduce: (k, v) => [...v]`, /the record's key/],
  'this-with-label': [withId("emit('ada', { total: this.total, most: doc.total })"), /record's value/],
  'record-with-label': [`${mapDoc('emit(doc.value.customer, { total: doc.total })')}, ${reduce}`, /record's value/],
  'this-in-variable': [withId("var n = 1, total = this.total; emit('ada', total)"), /record's value/],
  'leftover-guard': [withId("if (!this.total) return; emit('ada', doc.total)"), /record's value/],
  'fallback-in-steps': [
    `${mapDoc("let n = doc.total; if (!n) n = doc.value.total; emit('ada', n + doc.value.total)")}, reduce: (k, v) => v[0]`,
    20,
  ],
  'fallback-to-document': [
    `${mapDoc("if (doc.total) emit('ada', doc); else emit('ada', doc.value)")}, reduce: (k, v) => v[0].total`,
    10,
  ],
  'unused-field': [`map({ total, value }, { emit }) { emit(value.customer, 1) }, ${reduce}`, 3],
  'logged-field': [`${mapDoc('const log = String; log(doc.total); emit(doc.value.customer, 1)')}, ${reduce}`, 3],
  'this-name': [`${mapDoc('emit(this.name, 1)')}, ${reduce}`, /record's value/],
  'this-value': [withId('emit(doc.customer, this.value)'), /record's value/],
  'words-of-text': [`${mapDoc("for (const word of doc.text.split(' ')) emit(word, 1)")}, ${reduce}`, /record's value/],
  'search-in-text': [`${mapDoc("if (doc.text.includes('tea')) emit('ada', 1)")}, ${reduce}`, 3],
  source: [`${mapDoc('if (doc.source) emit(doc.source, 1)')}, ${reduce}`, /record's value/],
  'sum-of-documents': [`${mapDoc("emit('ada', doc.value)")}, reduce: (k, v) => 0 + v[0]`, /into text/],
  'sum-of-objects': [`${mapDoc("emit('ada', { n: 1 })")}, reduce: (k, v) => v.reduce((a, b) => a + b)`, /into text/],
  'sum-of-arrays': [
    `${mapDoc("emit('ada', [doc.value.total, 1])")}, reduce(k, v, { emit }) { let n = 0; for (const a of v) n += a; emit(k, { n }) }`,
    /into text/,
  ],
  'combined-objects': [
    `${mapDoc("emit('ada', {}); emit('ada', {})")}, combine: (a, b) => a + b, ${reduce}`,
    /into text/,
  ],
  'joined-arrays': [`${mapDoc("emit('ada', [1, 2])")}, reduce: (k, v) => String(v)`, '1,2,1,2,1,2'],
  'arrays-without-separator': [`${mapDoc("emit('ada', [1, 2])")}, reduce: (k, v) => v.join('')`, '1,21,21,2'],
  'text-of-object': [`${mapDoc("emit('ada', { text: 0 + {} })")}, reduce: (k, v) => v[0].text`, '0[object Object]'],
  'finalize-as-reduce': [
    `${mapDoc("emit('ada', { n: 1 })")}, reduce: (k, r) => r.n > 0 ? 1 / r.n : 0`,
    /not one result/,
  ],
  'size-or-values': [`${mapDoc("emit('ada', { size: 1 })")}, reduce: (k, v) => v.size ?? [...v].length`, 3],
  'unknown-property': [`${mapDoc("emit('ada', { n: 1 })")}, reduce: (k, v) => v.size ?? 1`, 1],
  'alias-of-this': [withId('var self = this; emit(doc.customer, self.total)'), /record's value/],
  'last-id': [`${mapDoc("emit('ada', doc.value._id)")}, reduce: (k, v) => v.at(-1)`, /the record's key/],
  'id-in-list': [
    `map({ value: { _id } }, { emit }) { emit('ada', { n: 1, ids: [_id] }) }, reduce: (k, v) => v[0]`,
    /the record's key/,
  ],
  'omitted-id': [
    `${mapDoc("emit('ada', { day: doc.value.day, old: doc.value._id })")}, reduce: (k, v) => [...v]`,
    [{ day: 1 }, { day: 1 }, { day: null }],
  ],
  'id-among-others': [
    `${mapDoc("emit('ada', [doc.value._id, 1].find(Boolean))")}, reduce: (k, v) => [...v]`,
    [1, 1, 1],
  ],
  'counted-id-beside-text': [`${mapDoc("emit('ada', doc.value._id)")}, reduce: (k, v) => 'null ' + v.length`, 'null 3'],
  'other-id': [`${mapDoc("emit('ada', doc.value.shop_id)")}, reduce: (k, v) => [v[0]]`, [null]],
  'id-of-some': [withId("const id = doc.day ? doc._id : 'ada'; if (id) emit(id, 1)"), 1],
  'only-with-id': [withId('if (doc._id) emit(doc._id, 1)'), undefined],
  'assigned-id': [withId("doc._id = 'ada'; emit(doc._id, 1)"), 3],
  'nested-id': [`${mapDoc("emit('ada', [doc.value.shop?._id])")}, reduce: (k, v) => v[0]`, [null]],
  'removed-id': [withId("emit('ada', { ...doc, _id: undefined })"), 3],
  'max-as-combine': [
    `${mapDoc("emit('ada', 1); emit('ada', 2)")}, combine: Math.max, reduce: (k, v) => Math.max(...v)`,
    2,
  ],
  'global-emit': [`map() { emit('ada', 1) }, ${reduce}`, /job-limits.md#jobs-from/],
  'built-in-reduce': [`${map}, reduce: '_sum'`, /job-limits.md#jobs-from/],
  'id-in-filter': [withId("if (/^1/.test(doc._id)) emit('ada', 1)"), /the record's key/],
  'id-in-passed-filter': [withId("if (doc._id === undefined) emit('ada', 1)"), 3],
  'id-in-reduce': [`${mapDoc("emit('ada', doc.value)")}, reduce: (k, v) => v.map((d) => d._id)`, /the record's key/],
  'id-with-label': [`${mapDoc("emit('ada', { id: doc.value._id })")}, reduce: (k, v) => [v[0].id]`, /the record's key/],
  'id-with-unused-label': [`${mapDoc("emit('ada', { id: doc.value._id, n: 4 })")}, reduce: (k, v) => v[0].n`, 4],
  'count-after-combine': [`${map}, combine: (a, b) => a + b, reduce: (k, v) => v.length`, /partial results/],
  'loop-after-combine': [`${map}, combine: (a, b) => b, reduce: (k, v) => v[v.length - 1]`, 30],
  'part-of-key': [`${mapDoc('emit(JSON.stringify({ n: 1 }), 1)')}, reduce: (key) => [key.n]`, /JSON.parse/],
  'text-of-key': [`${mapDoc('emit(JSON.stringify([1]), 1)')}, reduce: (key, v, c) => c.emit('ada', key.length)`, 3],
  'sum-as-reduce': [`${map}, reduce: function sum(v) { return 0 + v[0] }`, /reduce\(key, values\)/],
  'loop-over-keys': [`${map}, reduce(keys) { for (const [key, id] of keys) return [id] }`, /list of keys/],
  'no-return-with-emit': [`${map}, reduce(k, v, { emit }) { v.length }`, /add `return`/],
  'items-or-tables': [
    `${mapDoc("emit('ada', { tea: 1 })")}, reduce: (k, v, re) => re ? Object.keys(v[0]) : v[0]`,
    /both branches/,
  ],
  'caught-emit': [`map({ value }) { try { emit(value.customer, 1) } catch {} }, ${reduce}`, /not a global/],
  'optional-this': [withId("if (this?.total && this.total !== doc.total) return; emit('ada', 1)"), 3],
  finalize: [`${map}, ${reduce}, finalize: (key, count) => 2 * count`, /finalize/],
}
const others = {
  quiet: `${map}, reduce: (key, values) => ({ count: values.length, rating: 0 / 0 })`,
  validation: `${map}, reduce(key, values) { if (values.length > 5) throw new Error(key) }`,
  filter: `${map}, reduce(key, values) { if (values.length > 5) return 1 }`,
  'json-key': `map: ({ value }, { emit }) => emit(JSON.stringify([value.customer]), 1), ${reduce}`,
  daily: `writes: (kv) => kv.view('x/').withKeyParts().withUniqueIndex('code', (code) => code), ${map},
    reduce: (key, values, { emit, params }) => emit([params.day, key], params.code)`,
}

describe('a job over orders', () => {
  let own: OwnJobs
  before(async () => {
    const definitions = Object.entries(habits).map(([name, [definition]]) => [name, definition])
    own = await openWithJobs({ ...Object.fromEntries(definitions), ...others })
    for (const total of [10, 20, 30]) {
      const order = {
        customer: 'ada',
        name: 'tea',
        text: 'green tea',
        source: 'web',
        value: 1,
        total,
        day: total < 30 ? 1 : null,
        at: `2026-03-01T08:${total}:00Z`,
      }
      await own.store.kv.view('orders/').put(`${total}`, order)
    }
  })
  after(() => own.close())
  const run = (job: string, output: JobOutput, params?: unknown) =>
    own.store
      .mapReduce({ job, params, input: fromKv(own.store.kv.view('orders/')), output, reducers: 1, maxAttempts: 1 })
      .result()
  const replace = { mode: 'replace' } as const

  for (const [name, [, outcome]] of Object.entries(habits))
    it(`${outcome instanceof RegExp ? 'leaves the view unchanged' : 'works'} with the habit "${name}"`, async () => {
      const view = own.store.kv.view(`${name}/`)
      await view.put('ada', 'good')
      expect(`${await failureOf(run(name, toKv(view, replace)))}`).to.match(
        outcome instanceof RegExp ? outcome : /^undefined$/,
      )
      expect((await view.get('ada'))?.value).to.deep.equal(outcome instanceof RegExp ? 'good' : outcome)
    })

  it('runs a reduce without a result for its effects, if it replaces nothing', async () => {
    const { stats } = await run('no-return', toKv(own.store.kv.view('effects/'), { mode: 'merge' }))
    expect(stats).to.include({ inputRecords: 3, outputPairs: 0 })
  })

  it('runs a reduce that only validates, also with replace', async () => {
    const { stats } = await run('validation', toKv(own.store.kv.view('valid/'), replace))
    expect(stats).to.include({ inputRecords: 3, outputPairs: 0 })
  })

  it('refuses a definition whose functions are inherited', () => {
    const instance = Object.assign(Object.create({ map() {}, reduce() {} }), { name: 'inherited' })
    expect(() => defineJob(instance)).to.throw('plain object')
  })

  it('warns which branch of `rereduce` runs', async () => {
    expect((await run('rereduce', toArray())).warnings).to.match(/always false/)
    expect((await run('flag-with-equal-branches', toArray())).warnings).to.match(/always true/)
  })

  it('warns about a shadowed field, and about a count after combine', async () => {
    expect((await run('own-name', toArray())).warnings).to.match(/`this.name` is not the field/)
    expect((await run('unused-combine', toArray())).warnings).to.match(/counts partial results/)
  })

  it('warns about a missing `_id` that may be optional, unless the job has a fallback', async () => {
    for (const job of ['omitted-id', 'id-of-some', 'only-with-id'])
      expect((await run(job, toArray())).warnings, job).to.deep.equal([
        `No value has the field "_id": use the record's key`,
      ])
    for (const job of ['id-as-fallback', 'other-id', 'assigned-id', 'nested-id', 'removed-id'])
      expect((await run(job, toArray())).warnings, job).to.deep.equal([])
  })

  it('refuses NaN beside other numbers', async () => {
    expect(await failureOf(run('quiet', toKv(own.store.kv.view('quiet/'), replace)))).to.match(/value.rating is NaN/)
  })

  it('writes the columns of aggregate as the parts of a key', async () => {
    const view = own.store.kv.view('parts/').withKeyParts()
    await run('aggregate', toKv(view, replace), { by: ['customer', 'day'], sum: 'total' })
    expect(await collect(view.keys())).to.deep.equal([
      ['ada', ''],
      ['ada', 1],
    ])
    expect((await run('json-key', toKv(view, replace))).warnings).to.match(/JSON.parse/)
  })

  it('replaces one range, and keeps the rest and the indexes', async () => {
    const view = own.store.kv
      .view<string>('daily/')
      .withKeyParts()
      .withUniqueIndex('code', (code) => code)
    for (const day of [1, 2, 3]) await view.put([day, 'bob'], `code ${day}`)
    const write = (day: number, code: string) => run('daily', toKv(view, { ...replace, prefix: [2] }), { day, code })
    for (const day of [1, 3]) expect(await failureOf(write(day, 'new'))).to.match(/outside the range.*is unchanged/)
    expect(await failureOf(write(2, 'code 3'))).to.match(/unique index.*is unchanged/)
    expect((await write(2, 'code 2')).warnings).to.deep.equal([])
    for (const source of [view, view.indexes.code])
      expect((await collect(source.scan())).map(({ key }) => key.join())).to.deep.equal(['1,bob', '2,ada', '3,bob'])
    expect(() => toKv(view, { ...replace, prefix: undefined as never })).to.throw('is undefined')
    expect(() => toKv(view, { ...replace, gte: [2], lt: [1] })).to.throw('empty')
    expect(() => toKv(view, { ...replace, gte: [2], lt: undefined as never })).to.throw('is undefined')
    expect(() => Reflect.apply(toKv, null, [view, replace, { prefix: [2] }])).to.throw('in argument 3')
    expect(() => toKv(view, { mode: 'merge', prefix: [2] })).to.throw('replace')
  })

  it('refuses an output that would bypass the indexes of an enclosing or an enclosed view, before it writes', async () => {
    const { kv } = own.store
    const indexed = (prefix: string) => kv.view<number>(prefix).withIndex('count', (count) => count)
    await indexed('all/days/').put('1/old', 1)
    await indexed('some/a').put('old', 1)
    await kv.view('some/').put('old', 1)
    for (const [output, view] of [
      ['all/days/1/', 'all/days/'],
      ['some/', 'some/a'],
    ] as const) {
      expect(String(await failureOf(run('length', toKv(kv.view(output), replace))))).to.include(
        `index "count" of the view "${view}"`,
      )
      expect(await kv.view(output).get('old')).to.include({ value: 1 })
    }
    const raw = await failureOf(run('length', toKv({ prefix: 'all/days/raw/' })))
    expect(String(raw)).to.include('index "count" of the view "all/days/"')
    expect((await run('length', toKv(kv.view('all/'), { mode: 'merge' }))).warnings).to.deep.equal([])
  })

  it('deletes nothing from a view whose unique index is not built', async () => {
    const plain = own.store.kv.view<string>('unbuilt/').withKeyParts()
    await plain.put([1, 'bob'], 'old')
    const view = plain.withUniqueIndex('code', (code) => code)
    expect(await failureOf(run('daily', toKv(view, replace), { day: 2, code: 'new' }))).to.match(/has not been built/)
    expect(await collect(plain.values())).to.deep.equal(['old'])
  })

  it('warns about a condition only if the cells show that it means something else', async () => {
    const warningsOf = async (where: string) => (await run('aggregate', toArray(), { where })).warnings.join()
    for (const where of ["at>='2026-03-01 12:00:00'", "at<='2026-03-01'", 'total>"5"'])
      expect(await warningsOf(where), where).to.include('no quotes')
    for (const where of [
      'customer=ada,bob',
      'customer!=bob|ada',
      "customer=('ada', 'bob')",
      'customer=a%',
      'total=10,20',
    ])
      expect(await warningsOf(where), where).to.include('no lists or wildcards')
    for (const where of ["at>='2026-03-01'", 'customer="ada,bob"', 'customer=Doe, Jane', 'total>"15"'])
      expect(await warningsOf(where), where).to.equal('')
  })
})

describe('a join that replaces a view', () => {
  const sides = (key: string) =>
    `left: ({ value }) => value.total ? value.customer : undefined, right: ({ key, value }) => value.name ? ${key} : undefined`
  const joins = {
    right: [`${sides('key')}, join(order) { return order.total }`, /^undefined$/, 10],
    id: [`${sides('value._id')}, join: (order) => order.total`, /the record's key/, 'good'],
    'no-return': [`${sides('key')}, join(order, customer) { order.name = customer.name }`, /add `return`/, 'good'],
  } as const
  let own: OwnJobs
  before(async () => {
    own = await openWithJobs(
      Object.fromEntries(Object.entries(joins).map(([name, [text]]) => [name, text])),
      'defineJoin',
    )
    await own.store.kv.view('shop/').put('1', { customer: 'ada', total: 10 })
    await own.store.kv.view('shop/').put('ada', { name: 'Ada' })
  })
  after(() => own.close())

  for (const [job, [, failure, value]] of Object.entries(joins))
    it(`leaves the value ${value} with the definition "${job}"`, async () => {
      const view = own.store.kv.view(`${job}/`)
      await view.put('ada', 'good')
      const input = fromKv(own.store.kv.view('shop/'))
      const run = own.store.mapReduce({ job, input, output: toKv(view, { mode: 'replace' }) })
      expect(`${await failureOf(run.result())}`).to.match(failure)
      expect((await view.get('ada'))?.value).to.equal(value)
    })
})
