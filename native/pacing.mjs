/**
 * The changes that pace compactions (pacer.h), under the rules of `changes.mjs`. The replicas of a group apply the same
 * writes, so without pacing they all rewrite gigabytes at the same moment.
 *
 * Invariant: a compaction sleeps only while nothing waits for it or for its thread.
 */
import { after, before, database, leveldb, posix } from './edits.mjs'

export const pacingChanges = [
  after(`${leveldb}/db/db_impl.h`, '#include "db/snapshot.h"\n', '#include "pacer.h"\n'),
  after(`${leveldb}/db/db_impl.h`, '  Status bg_error_;\n', '  Pacer pacer_;\n  bool Pace(size_t bytes);\n'),
  // Each level passes its excess to the next, and rewrites the share of that level which the excess overlaps.
  after(`${leveldb}/db/version_set.h`, '  double compaction_score_;\n', '  double backlog_bytes_ = 0;\n'),
  before(
    `${leveldb}/db/version_set.h`,
    '  // Returns true iff some level needs a compaction.\n',
    '  double BacklogBytes() const { return current_->backlog_bytes_; }\n',
  ),
  after(
    `${leveldb}/db/version_set.cc`,
    '  v->compaction_score_ = best_score;\n',
    `  double excess = TotalFileSize(v->files_[0]);
  double share = std::min(1.0, 1.0 * v->files_[0].size() / config::kL0_CompactionTrigger);
  for (int level = 1; level < config::kNumLevels; level++) {
    const double bytes = TotalFileSize(v->files_[level]);
    v->backlog_bytes_ += excess + share * bytes;
    const double grown = bytes + excess;
    excess = std::max(0.0, grown - MaxBytesForLevel(options_, level));
    share = excess > 0 ? excess / grown : 0;
  }
`,
  ),
  after(
    database,
    '    last_sequence += WriteBatchInternal::Count(updates);\n',
    '    pacer_.OnWrite(WriteBatchInternal::ByteSize(updates), versions_->BacklogBytes(), options_.write_buffer_size);\n',
  ),
  after(
    database,
    '  stats.bytes_written = meta.file_size;\n',
    '  pacer_.OnFlush(mem->ApproximateMemoryUsage(), meta.file_size);\n',
  ),
  // Level 0 grows while it is compacted at this pace. Writes are delayed from the size at which compactions hurry.
  {
    file: `${leveldb}/db/dbformat.h`,
    find: 'kL0_SlowdownWritesTrigger = 8;',
    replace: 'kL0_SlowdownWritesTrigger = 10;',
  },
  // All databases of a process share the compaction thread.
  before(
    `${leveldb}/include/leveldb/env.h`,
    '  // Start a new thread, invoking "function(arg)" within the new thread.\n',
    '  virtual bool HasQueuedWork() { return false; }\n',
  ),
  after(
    posix,
    '  virtual void Schedule(void (*function)(void*), void* arg);\n',
    `  virtual bool HasQueuedWork() {
    PthreadCall("lock", pthread_mutex_lock(&mu_));
    const bool has_work = !queue_.empty();
    PthreadCall("unlock", pthread_mutex_unlock(&mu_));
    return has_work;
  }
`,
  ),
  before(
    database,
    'Status DBImpl::DoCompactionWork(CompactionState* compact) {\n',
    `// Returns false if the compaction has to hurry.
bool DBImpl::Pace(size_t bytes) {
  MutexLock l(&mutex_);
  pacer_.OnCompacted(bytes);
  while (true) {
    const bool is_awaited = imm_ != NULL || manual_compaction_ != NULL || env_->HasQueuedWork() ||
                            closing_.Acquire_Load() || shutting_down_.Acquire_Load();
    if (is_awaited || versions_->NumLevelFiles(0) >= config::kL0_SlowdownWritesTrigger) {
      pacer_.Forgive();
      return false;
    }
    if (pacer_.MayContinue()) return true;
    mutex_.Unlock();
    env_->SleepForMicroseconds(5000);
    mutex_.Lock();
  }
}

`,
  ),
  before(
    database,
    '  bool has_current_user_key = false;\n',
    '  size_t unpaced_bytes = 0;\n  int paced = 0, hurried = 0;\n',
  ),
  before(
    database,
    '  delete input;\n',
    '  Log(options_.info_log, "Paced %d steps, and hurried %d", paced, hurried);\n',
  ),
  before(
    database,
    '    input->Next();\n',
    `    unpaced_bytes += key.size() + input->value().size();
    if (unpaced_bytes >= Pacer::kStepBytes) {
      ++(Pace(unpaced_bytes) ? paced : hurried);
      unpaced_bytes = 0;
    }
`,
  ),
  // Every read needs the mutex, and deleting the inputs of a large compaction takes hundreds of milliseconds.
  after(database, '      if (!keep) {\n', '        mutex_.Unlock();\n'),
  after(database, '        env_->DeleteFile(dbname_ + "/" + filenames[i]);\n', '        mutex_.Lock();\n'),
]
