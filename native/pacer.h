// Pacer spreads the compactions of one database over the writes that cause them. patches/12-pacing.patch connects it
// to LevelDB.
//
// Invariants:
// 1. The pace rises with the backlog, so it settles at the write amplification of any size of database.
// 2. A compaction always advances at `kMinBytesPerSecond` or more, with or without writes.
// 3. The database's mutex is held for every call.
#pragma once

#include <algorithm>
#include <chrono>

namespace leveldb {

class Pacer {
 public:
  // A compaction asks for permission once for this many bytes of keys and values.
  static constexpr size_t kStepBytes = 256 << 10;

  // The backlog is measured in compressed tables, and writes are not.
  void OnFlush(double buffer_bytes, double table_bytes) {
    if (buffer_bytes >= kStepBytes && table_bytes > 0) compression_ = table_bytes / buffer_bytes;
  }

  // A write earns its share of the backlog, which is the estimated work that would bring all levels to their limits.
  void OnWrite(double bytes, double backlog_bytes, double write_buffer_bytes) {
    Advance();
    credit_ += bytes * backlog_bytes / (kHorizonBuffers * write_buffer_bytes * compression_);
  }

  void OnCompacted(double bytes) { allowance_ -= bytes; }

  // Work that had to hurry leaves no debt.
  void Forgive() { allowance_ = std::max(allowance_, 0.0); }

  bool MayContinue() {
    Advance();
    return allowance_ >= 0;
  }

 private:
  using Clock = std::chrono::steady_clock;

  // The backlog is spread over this many write buffers. That is a little more than level 0 collects between two of
  // its compactions, so one round of them ends about when the next begins.
  static constexpr double kHorizonBuffers = 5;
  // Writes arrive in batches of megabytes, so their credit is released over about this time.
  static constexpr double kReleaseSeconds = 2;
  static constexpr double kMinBytesPerSecond = 16 << 20;
  // A compaction of up to this size does not wait, unless it follows another one.
  static constexpr double kMaxAllowance = 32 << 20;

  void Advance() {
    const Clock::time_point now = Clock::now();
    const double seconds = std::chrono::duration<double>(now - advanced_).count();
    advanced_ = now;
    const double released = credit_ * std::min(1.0, seconds / kReleaseSeconds);
    credit_ -= released;
    allowance_ = std::min(kMaxAllowance, allowance_ + std::max(released, seconds * kMinBytesPerSecond));
  }

  Clock::time_point advanced_ = Clock::now();
  double compression_ = 1;
  // Bytes that writes have earned, and that are not released yet.
  double credit_ = 0;
  // Bytes that may be compacted now.
  double allowance_ = kMaxAllowance;
};

}  // namespace leveldb
