/**
 * What quorate changes in the source of classic-level before it compiles it. docs/internals/leveldb.md has the
 * reason for each change.
 *
 * Invariants:
 * 1. No change affects the format of a file, so the stock binary can take this one's place at any start.
 * 2. Each `find` occurs exactly once in its file. The build fails otherwise, so a new classic-level cannot drop a change.
 */

import { after, before, database, leveldb, posix } from './edits.mjs'

/** @type {import('./edits.mjs').Change[]} */
export const changes = [
  // Verify every block that is read: data, indexes and filters, for reads and for compactions. `paranoid_checks` would
  // do part of this, but would also refuse to open a database whose last write was torn by a power failure.
  {
    file: `${leveldb}/table/format.cc`,
    find: 'if (options.verify_checksums) {',
    replace: '{',
  },
  // The footer has no checksum. A damaged size in it would be allocated, and a failed allocation aborts the process.
  {
    file: `${leveldb}/table/table.cc`,
    find: '  // Read the index block\n',
    replace: `  if (footer.index_handle().size() > size || footer.metaindex_handle().size() > size) {
    return Status::Corruption("the footer of a table names a block that is larger than the table");
  }
`,
  },
  // Do not map tables into memory. A mapped block can change after it was verified, an unreadable sector raises SIGBUS,
  // and a page fault reads hundreds of kilobytes for one block.
  {
    file: posix,
    find: 'mmap_limit = sizeof(void*) >= 8 ? 1000 : 0;',
    replace: 'mmap_limit = 0;',
  },
  // A child process would inherit every open table, and keep its disk space after it is deleted.
  after(
    posix,
    '#include "util/env_posix_test_helper.h"\n',
    `#define open(path, flags, ...) open(path, (flags) | O_CLOEXEC, ##__VA_ARGS__)
#define fopen(path, mode) fopen(path, mode "e")
`,
  ),
  // Syncing a file need not make its name durable, so the first sync of a log includes its directory.
  before(posix, '  Status SyncDirIfManifest() {\n', '  bool is_listed_ = false;\n'),
  {
    file: posix,
    find: '    if (basename.starts_with("MANIFEST")) {\n',
    replace: `    const bool is_log = basename.size() > 4 && filename_.compare(filename_.size() - 4, 4, ".log") == 0;
    if (basename.starts_with("MANIFEST") || (is_log && !is_listed_)) {
      is_listed_ = true;
`,
  },
  // CURRENT must never name a MANIFEST that a power failure can lose. So the first one is synced before it is named,
  // and opening syncs the directory between replacing CURRENT and deleting the old files.
  after(database, '    s = log.AddRecord(record);\n', '    if (s.ok()) s = file->Sync();\n'),
  before(
    database,
    '  if (s.ok()) {\n    impl->DeleteObsoleteFiles();\n',
    '  if (s.ok()) s = impl->logfile_->Sync();\n',
  ),
  // A get never triggers a compaction. Its Bloom filters make passing through a table cheap, and every put makes a get,
  // so LevelDB's rule would merge each new table down to the last level.
  {
    file: database,
    find: 'if (have_stat_update && current->UpdateStats(stats)) {',
    replace: 'if (false) {',
  },
  // A block enters the cache on about one miss in eight. Blocks that are read often still get in, and reads over much
  // more data than it holds reuse one buffer, which stays in the processor's cache.
  {
    file: `${leveldb}/table/table.cc`,
    find: '          if (contents.cachable && options.fill_cache) {\n',
    replace: `          static thread_local uint32_t misses = 0;
          if (contents.cachable && options.fill_cache && (misses += 0x9e3779b9) >> 29 == 0) {
`,
  },
  // Iterators still trigger compactions by the bytes that they pass. A deleted key counts as a whole block, so that the
  // front of a queue is compacted once stepping over it has cost about as much as the compaction.
  {
    file: `${leveldb}/db/db_iter.cc`,
    find: '  bytes_counter_ -= n;\n',
    replace: '  bytes_counter_ -= k.size() >= 8 && ExtractValueType(k) == kTypeDeletion ? n + 4096 : n;\n',
  },
  // Level 1 holds as much as level 0 does before it is compacted. At 10 MiB, everything would pass straight through it.
  {
    file: `${leveldb}/db/version_set.cc`,
    find: 'double result = 10. * 1048576.0;',
    replace:
      'double result = std::max(10. * 1048576.0, 1. * config::kL0_CompactionTrigger * options->write_buffer_size);',
  },
  // A flushed write buffer skips the levels in which it overlaps no table. The inputs of a requested compaction can have
  // gaps, which its output then covers. A level would be left with overlapping tables, and reads would miss their keys.
  {
    file: database,
    find: 'if (base != NULL) {',
    replace: 'if (base != NULL && manual_compaction_ == NULL) {',
  },
  // An error wakes the caller of a requested compaction, whose request the compaction thread may still be using.
  {
    file: database,
    find: '  if (manual_compaction_ == &manual) {\n',
    replace: `  while (manual_compaction_ == &manual && bg_compaction_scheduled_) bg_cv_.Wait();
  if (manual_compaction_ == &manual) {
`,
  },
  // The addon closes a database only after a requested compaction has ended, which can take seconds. Reading the
  // property `leveldb.abandon-compactions` makes compactions fail as they do during a shutdown. No write may follow.
  {
    file: `${leveldb}/db/db_impl.h`,
    find: '  port::AtomicPointer shutting_down_;\n',
    replace: '  port::AtomicPointer shutting_down_;\n  port::AtomicPointer closing_{NULL};\n',
  },
  {
    file: database,
    find: '  value->clear();\n',
    replace: `  value->clear();
  if (property == "leveldb.abandon-compactions") {
    closing_.Release_Store(this);
    return true;
  }
`,
  },
  {
    file: database,
    find: '    // Prioritize immutable compaction work\n',
    replace: `    if (closing_.Acquire_Load()) {
      status = Status::IOError("Deleting DB during compaction");
      break;
    }
`,
  },
  // Write a table with one system call for each 64 KiB instead of one for each block. It is synced before it is used.
  {
    file: `${leveldb}/table/table_builder.cc`,
    find: '    r->status = r->file->Flush();\n',
    replace: '',
  },
  {
    file: posix,
    find: `  PosixWritableFile(const std::string& fname, FILE* f)
      : filename_(fname), file_(f) { }`,
    replace: `  char buffer_[65536];
  PosixWritableFile(const std::string& fname, FILE* f)
      : filename_(fname), file_(f) { setvbuf(f, buffer_, _IOFBF, sizeof(buffer_)); }`,
  },
  // An iterator returns its entries in one buffer, because creating two buffers for each costs more than reading it. An
  // entry is the sizes of its key and its value, as 32-bit little-endian integers, and then their bytes.
  {
    file: 'binding.cc',
    find: '  std::vector<Entry> cache_;\n',
    replace: `  struct {
    std::string bytes;
    size_t count;
    void clear () { bytes.clear(); count = 0; }
    void reserve (size_t) { bytes.reserve(16384); }
    size_t size () const { return count; }
    void emplace_back (const leveldb::Slice& key, const leveldb::Slice& value) {
      for (size_t size : { key.size(), value.size() })
        for (int shift = 0; shift < 32; shift += 8) bytes.push_back(size >> shift);
      bytes.append(key.data(), key.size()).append(value.data(), value.size());
      count++;
    }
  } cache_;
`,
  },
  {
    file: 'binding.cc',
    find: `    size_t size = iterator_->cache_.size();
    napi_value jsArray;
    napi_create_array_with_length(env, size, &jsArray);
`,
    replace: `    std::string bytes;
    bytes.swap(iterator_->cache_.bytes);
    napi_value jsArray;
    napi_create_buffer_copy(env, bytes.size(), bytes.data(), NULL, &jsArray);
#if 0
`,
  },
  {
    file: 'binding.cc',
    find: '    // TODO: use state_ internally too',
    replace: '#endif\n    //',
  },
  // `db_get_into` copies a value that fits into the caller's buffer, and returns its size. Creating a buffer for each
  // value costs a fifth of a get. `crc32` exists only where it is faster than that of Node.js.
  before(
    'binding.cc',
    'NAPI_INIT() {\n',
    `NAPI_METHOD(db_get_into) {
  NAPI_ARGV(3);
  NAPI_DB_CONTEXT();
  struct Sink : NapiBufferValueSink {
    using NapiBufferValueSink::NapiBufferValueSink;
    void* target;
    size_t capacity;
    void assign(const char* data, size_t size) override {
      if (size > capacity) return NapiBufferValueSink::assign(data, size);
      memcpy(target, data, size);
      status_ = napi_create_uint32(env_, size, &result);
    }
  } sink(env);
  NAPI_ARGV_BUFFER(key, 1);
  NAPI_STATUS_THROWS(napi_get_buffer_info(env, argv[2], &sink.target, &sink.capacity));
  const leveldb::Status status = database->Get(leveldb::ReadOptions(), leveldb::Slice(key, key_len), sink);
  if (status.ok() && sink.valid()) return sink.result;
  if (!status.IsNotFound()) ThrowError(env, status);
  return NULL;
}

#ifdef __x86_64__
#include "crc32.h"

NAPI_METHOD(crc32) {
  NAPI_ARGV(4);
  NAPI_ARGV_BUFFER(bytes, 0);
  NAPI_ARGV_UINT32(start, 1);
  NAPI_ARGV_UINT32(end, 2);
  NAPI_ARGV_UINT32(previous, 3);
  if (end > bytes_len) end = bytes_len;
  NAPI_RETURN_UINT32(start < end ? fast_crc::Extend(previous, (const uint8_t*)bytes + start, end - start) : previous);
}
#endif

`,
  ),
  after(
    'binding.cc',
    'NAPI_INIT() {\n',
    `  NAPI_EXPORT_FUNCTION(db_get_into);
#ifdef __x86_64__
  if (fast_crc::IsSupported()) NAPI_EXPORT_FUNCTION(crc32);
#endif
`,
  ),
  // Free a batch when it has been written. The garbage collector does not know its size, and may keep it for long.
  {
    file: 'binding.cc',
    find: '    return database_->WriteBatch(options, batch_);\n',
    replace: `    leveldb::Status status = database_->WriteBatch(options, batch_);
    delete batch_;
    batch_ = new leveldb::WriteBatch();
    return status;
`,
  },
]
