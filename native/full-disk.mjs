/**
 * The changes that let LevelDB continue after a full disk or an exceeded quota. They are applied after those of
 * `changes.mjs`, and under the same rules. The stock binary refuses all writes from such an error until it is reopened.
 *
 * Invariant: an error is forgiven only if it cannot have touched a file that the database depends on. It comes from
 * reserving space, from a record that is then cut off again, or from a new table, which is then deleted. A failed sync of
 * a log or MANIFEST stays final.
 */
import { after, before, database, leveldb, posix } from './edits.mjs'

/** `isUnwritten` in src/engine/storage/leveldb/file-names.ts looks for the same words. */
const unwritten = '"nothing was written"'

export const fullDiskChanges = [
  // Allocate the blocks for a record of a log or MANIFEST before writing it, so that a full disk cannot tear it. The
  // size of the file does not change. Where this is not supported, the write goes ahead.
  after(
    `${leveldb}/include/leveldb/env.h`,
    '  virtual Status Append(const Slice& data) = 0;\n',
    `  virtual Status Reserve(size_t bytes) { return Status::OK(); }
  virtual bool Withdraw(Status* failure) { return false; }
`,
  ),
  before(posix, '#include <stdlib.h>\n', '#ifdef OS_LINUX\n#include <stdio_ext.h>\n#endif\n'),
  {
    file: posix,
    find: '  virtual Status Append(const Slice& data) {\n',
    replace: `  uint64_t written_ = 0;
#ifdef OS_LINUX
  uint64_t reserved_ = 0;
  uint64_t record_start_ = 0;

  // A copy-on-write file system can refuse a write into allocated blocks too. This cuts off what the record has left.
  virtual bool Withdraw(Status* failure) {
    const int fd = fileno(file_);
    for (const int error : {ENOSPC, EDQUOT}) {
      // In a file that was opened for appending, the offsets are unknown.
      if (!failure->ToString().ends_with(strerror(error)) || (fcntl(fd, F_GETFL) & O_APPEND)) continue;
      __fpurge(file_);
      clearerr(file_);
      // Cutting a block copies it, so this waits for the ballast to return what it has just taken of a quota.
      for (int attempt = 1; ftruncate(fd, record_start_) != 0; attempt++)
        if (errno != error || attempt == 100 || usleep(20000) != 0) return false;
      if (fseeko(file_, record_start_, SEEK_SET) != 0 || fdatasync(fd) != 0) return false;
      written_ = reserved_ = record_start_;
      *failure = IOError(filename_ + ": " ${unwritten}, error);
      return true;
    }
    return false;
  }

  virtual Status Reserve(size_t bytes) {
    record_start_ = written_;
    if (written_ + bytes <= reserved_) return Status::OK();
    const int fd = fileno(file_);
    bytes += 32768;
    int error;
    do {
      error = fallocate(fd, FALLOC_FL_KEEP_SIZE, written_, bytes) == 0 ? 0 : errno;
    } while (error == EINTR);
    if (error != ENOSPC && error != EDQUOT) {
      reserved_ = written_ + bytes;
      return Status::OK();
    }
    // ext4 keeps the blocks that it did find, until the file is truncated.
    struct stat file;
    if (fstat(fd, &file) == 0 && ftruncate(fd, file.st_size) == 0) reserved_ = 0;
    return IOError(filename_ + ": " ${unwritten}, error);
  }
#endif

  virtual Status Append(const Slice& data) {
    written_ += data.size();
`,
  },
  after(
    `${leveldb}/db/log_writer.cc`,
    'Status Writer::AddRecord(const Slice& slice) {\n',
    `  Status reserved = dest_->Reserve(slice.size() + (slice.size() / (kBlockSize - kHeaderSize) + 3) * kHeaderSize);
  if (!reserved.ok()) return reserved;
  const int first_offset = block_offset_;
`,
  ),
  after(
    `${leveldb}/db/log_writer.cc`,
    '  } while (s.ok() && left > 0);\n',
    '  if (!s.ok() && dest_->Withdraw(&s)) block_offset_ = first_offset;\n',
  ),
  // A batch that was not written can be written again, and leaves no gap in the sequence numbers.
  before('binding.cc', '    delete batch_;\n    batch_ = new', '    if (!status.ok()) return status;\n'),
  before(database, 'versions_->SetLastSequence(last_sequence);', `if (!IsOutOfSpace(status, ${unwritten})) `),
  before(database, '#include <algorithm>\n', '#include <errno.h>\n#include <string.h>\n#include <sys/statvfs.h>\n'),
  before(
    database,
    'const int kNumNonTableCacheFiles',
    `static bool IsOutOfSpace(const Status& s, const char* context) {
  const auto names = [&](int error) { return s.ToString().contains(std::string(context) + ": " + strerror(error)); };
  return s.IsIOError() && (names(ENOSPC) || names(EDQUOT));
}

static bool HasRoom(const std::string& directory, const Compaction* c) {
  uint64_t bytes = 1 << 20;
  for (int level = 0; level < 2; level++)
    for (int i = 0; i < c->num_input_files(level); i++) bytes += c->input(level, i)->file_size;
  struct statvfs volume;
  if (statvfs(directory.c_str(), &volume) != 0 || volume.f_blocks == 0) return true;
  return static_cast<uint64_t>(volume.f_bfree) * volume.f_frsize >= bytes;
}

`,
  ),
  // Background work that runs out of space pauses. The first write after a delay resumes it. Compactions that are
  // requested still run, because they may be what frees the space.
  after(
    `${leveldb}/db/db_impl.h`,
    '  Status bg_error_;\n',
    `  bool flush_paused_ = false;
  bool compactions_paused_ = false;
  uint64_t paused_micros_ = 0;
`,
  ),
  after(
    database,
    'void DBImpl::RecordBackgroundError(const Status& s) {\n',
    `  if (IsOutOfSpace(s, ".ldb") || IsOutOfSpace(s, ${unwritten})) {
    compactions_paused_ = true;
    paused_micros_ = env_->NowMicros();
    return;
  }
`,
  ),
  after(
    database,
    '    DeleteObsoleteFiles();\n  } else {\n    RecordBackgroundError(s);\n',
    '    flush_paused_ = true;\n    DeleteObsoleteFiles();\n',
  ),
  { file: database, find: '(imm_ == NULL &&\n', replace: '((imm_ == NULL || flush_paused_) &&\n' },
  {
    file: database,
    find: '!versions_->NeedsCompaction()',
    replace: '(compactions_paused_ || !versions_->NeedsCompaction())',
  },
  before(database, 'imm_ != NULL) {\n    CompactMemTable();', '!flush_paused_ && '),
  before(database, 'imm_ != NULL) {\n        CompactMemTable();', '!flush_paused_ && '),
  after(
    database,
    '  bool allow_delay = !force;\n',
    `  if (compactions_paused_) {
    compactions_paused_ = env_->NowMicros() - paused_micros_ < 5000000;
    if (force || !compactions_paused_) flush_paused_ = false;
    MaybeScheduleCompaction();
  }
`,
  ),
  // A compaction that succeeds ends the delay. A fast writer would fill the freed space with unmerged tables meanwhile.
  after(database, '    status = DoCompactionWork(compact);\n', '    if (status.ok()) paused_micros_ = 0;\n'),
  // A compaction that may not fit does not start by itself, because it would take the last bytes from everything else.
  // Reads need the mutex, so it is not held while the file system is asked.
  before(
    database,
    '  } else {\n    CompactionState* compact = new',
    `  } else if (!is_manual && ![&] {
    mutex_.Unlock();
    const bool has_room = HasRoom(dbname_, c);
    mutex_.Lock();
    return has_room;
  }()) {
    compactions_paused_ = true;
    paused_micros_ = env_->NowMicros();
`,
  ),
  // After an error, LevelDB deletes no files. A compaction that closing has interrupted must not leave its tables.
  after(
    database,
    'void DBImpl::RecordBackgroundError(const Status& s) {\n',
    `  if (s.ToString() == "IO error: Deleting DB during compaction") {
    compactions_paused_ = true;
    paused_micros_ = env_->NowMicros();
    return;
  }
`,
  ),
  // Nothing waits for paused work. The write buffer and level 0 grow instead, by no more than the disk has room for.
  before(database, 'imm_ != NULL && bg_error_.ok()', '!flush_paused_ && '),
  after(database, '    } else if (imm_ != NULL) {\n', '      if (flush_paused_) break;\n'),
  before(database, 'versions_->NumLevelFiles(0) >= config::kL0_StopWritesTrigger', '!compactions_paused_ && '),
  after(
    database,
    '        versions_->ReuseFileNumber(new_log_number);\n',
    '        if (IsOutOfSpace(s, ".log")) s = Status::OK();\n',
  ),
  // btrfs counts the blocks of a deleted file as free only after its next commit, and Node.js has no call that forces one.
  before(
    'binding.cc',
    '  NAPI_EXPORT_FUNCTION(db_init);\n',
    '#ifdef OS_LINUX\n  NAPI_EXPORT_FUNCTION(sync_file_system);\n#endif\n',
  ),
  before(
    'binding.cc',
    'NAPI_INIT() {\n',
    `#ifdef OS_LINUX
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

struct SyncWorker final : public BaseWorker {
  SyncWorker(napi_env env, const char* directory, napi_deferred deferred)
    : BaseWorker(env, NULL, deferred, "classic_level.sync_file_system"), directory_(directory) {}

  void DoExecute() override {
    const int fd = open(directory_.c_str(), O_RDONLY | O_CLOEXEC);
    if (fd < 0 || syncfs(fd) != 0) SetStatus(leveldb::Status::IOError(directory_, strerror(errno)));
    if (fd >= 0) close(fd);
  }

  const std::string directory_;
};

NAPI_METHOD(sync_file_system) {
  NAPI_ARGV(1);
  NAPI_ARGV_UTF8_NEW(directory, 0);
  NAPI_PROMISE();
  (new SyncWorker(env, directory, deferred))->Queue(env);
  delete[] directory;
  return promise;
}
#endif

`,
  ),
]
