/**
 * The changes that add `db_read_page`, a synchronous read of a small page (small-page.h), and the reads that notice
 * a miss of the page cache (table-reader.h), under the rules of `changes.mjs`.
 *
 * Invariant: where the file system can tell, the read gives up instead of waiting for a block that is only on the disk.
 */
import { after, before, database, leveldb, posix } from './edits.mjs'

const hasGivenUp = (/** @type {string} */ options) => `${options}.gave_up != NULL && *${options}.gave_up`

export const smallPageChanges = [
  before(
    `${leveldb}/include/leveldb/db.h`,
    '// A range of keys\n',
    `struct SmallPage {
  Slice gte, lt;
  bool reverse;
  uint32_t max_entries, max_steps;
  // The entries are written here, in the form in which an iterator of the addon returns them.
  char* bytes;
  size_t max_bytes;
  size_t size = 0;
  bool is_last = false;
};

`,
  ),
  after(
    `${leveldb}/include/leveldb/db.h`,
    '  virtual Iterator* NewIterator(const ReadOptions& options) = 0;\n',
    '  virtual Status ReadSmallPage(SmallPage* page) = 0;\n',
  ),
  after(
    `${leveldb}/db/db_impl.h`,
    '  virtual Iterator* NewIterator(const ReadOptions&);\n',
    '  virtual Status ReadSmallPage(SmallPage* page);\n',
  ),
  before(database, 'void DBImpl::RecordReadSample(Slice key) {\n', '#include "small-page.h"\n\n'),
  after('binding.cc', '  NAPI_EXPORT_FUNCTION(db_get_sync);\n', '  NAPI_EXPORT_FUNCTION(db_read_page);\n'),
  before(
    'binding.cc',
    'NAPI_METHOD(db_set_shared_buffer) {\n',
    `static napi_status ToLatin1(napi_env env, napi_value value, std::string* text) {
  size_t size;
  const napi_status status = napi_get_value_string_latin1(env, value, NULL, 0, &size);
  if (status != napi_ok) return status;
  text->resize(size);
  return napi_get_value_string_latin1(env, value, text->data(), size + 1, NULL);
}

NAPI_METHOD(db_read_page) {
  NAPI_ARGV(7);
  NAPI_DB_CONTEXT();
  std::string gte, lt;
  NAPI_STATUS_THROWS(ToLatin1(env, argv[1], &gte));
  NAPI_STATUS_THROWS(ToLatin1(env, argv[2], &lt));
  leveldb::SmallPage page{gte, lt};
  NAPI_STATUS_THROWS(napi_get_value_bool(env, argv[3], &page.reverse));
  NAPI_STATUS_THROWS(napi_get_value_uint32(env, argv[4], &page.max_entries));
  NAPI_STATUS_THROWS(napi_get_value_uint32(env, argv[5], &page.max_steps));
  NAPI_STATUS_THROWS(napi_get_buffer_info(env, argv[6], (void**)&page.bytes, &page.max_bytes));
  const leveldb::Status status = database->db_->ReadSmallPage(&page);
  if (!status.ok()) {
    ThrowError(env, status);
    return NULL;
  }
  NAPI_RETURN_UINT32(2 * page.size + page.is_last);
}

`,
  ),
  // With `gave_up`, a block is read only if it is small and in the page cache. Otherwise every iterator of the read
  // ends, without an error, so that a real error is never hidden behind one.
  after(`${leveldb}/include/leveldb/options.h`, '  bool fill_cache;\n', '  bool* gave_up = NULL;\n'),
  after(
    `${leveldb}/include/leveldb/env.h`,
    '  virtual ~RandomAccessFile();\n',
    `  virtual Status ReadCached(uint64_t offset, size_t n, Slice* result, char* scratch, bool* gave_up) const {
    return Read(offset, n, result, scratch);
  }
`,
  ),
  after(posix, '#include <unistd.h>\n', '#include "table-reader.h"\n'),
  after(posix, '  int fd_;\n  Limiter* limiter_;\n', '  TableReader reader_{fd_};\n'),
  before('binding.cc', '  NAPI_EXPORT_FUNCTION(db_init);\n', '  NAPI_EXPORT_FUNCTION(set_cacheable_bytes);\n'),
  before(
    'binding.cc',
    'NAPI_INIT() {\n',
    `#include <atomic>
namespace leveldb {
extern std::atomic<int64_t> cacheable_table_bytes;
}

NAPI_METHOD(set_cacheable_bytes) {
  NAPI_ARGV(1);
  int64_t bytes;
  NAPI_STATUS_THROWS(napi_get_value_int64(env, argv[0], &bytes));
  leveldb::cacheable_table_bytes = bytes;
  NAPI_RETURN_UNDEFINED();
}

`,
  ),
  {
    file: posix,
    find: '    int fd = fd_;\n',
    replace: `    return ReadCached(offset, n, result, scratch, NULL);
  }

  virtual Status ReadCached(uint64_t offset, size_t n, Slice* result, char* scratch, bool* gave_up) const {
    int fd = fd_;
`,
  },
  {
    file: posix,
    find: 'pread(fd, scratch, n, static_cast<off_t>(offset))',
    replace: 'reader_.Read(fd, scratch, n, offset, gave_up)',
  },
  before(
    `${leveldb}/table/format.cc`,
    '  char* buf = new char[n + kBlockTrailerSize];\n',
    `  if (options.gave_up != NULL && n > 128 << 10) {
    *options.gave_up = true;
    return Status::IOError("the block is too large for a small page");
  }
`,
  ),
  {
    file: `${leveldb}/table/format.cc`,
    find: 'file->Read(handle.offset(), n + kBlockTrailerSize, &contents, buf)',
    replace: 'file->ReadCached(handle.offset(), n + kBlockTrailerSize, &contents, buf, options.gave_up)',
  },
  before(`${leveldb}/table/table.cc`, 'NewErrorIterator(s);', `${hasGivenUp('options')} ? NewEmptyIterator() : `),
  // Opening a table reads its index and its filter.
  after(
    `${leveldb}/db/table_cache.cc`,
    '    *tableptr = NULL;\n  }\n',
    `  if (options.gave_up != NULL) {
    char key[8];
    EncodeFixed64(key, file_number);
    Cache::Handle* open_table = cache_->Lookup(Slice(key, sizeof(key)));
    if (open_table == NULL) {
      *options.gave_up = true;
      return NewEmptyIterator();
    }
    cache_->Release(open_table);
  }
`,
  ),
  ...['Forward', 'Backward'].map((direction) =>
    after(
      `${leveldb}/table/two_level_iterator.cc`,
      `::SkipEmptyDataBlocks${direction}() {\n  while (data_iter_.iter() == NULL || !data_iter_.Valid()) {\n`,
      `    if (${hasGivenUp('options_')}) return SetDataIterator(NULL);\n`,
    ),
  ),
]
