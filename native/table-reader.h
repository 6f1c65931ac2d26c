// TableReader reads the blocks of one table, and decides what to do about those that are not in the page cache. It is
// a part of env_posix.cc.
//
// Invariants:
// 1. Where the file system can tell, a read with `gave_up` does not wait for the disk.
// 2. A miss also fetches the neighboring blocks, but only while all open tables of the process fit in memory. A cold
//    store then warms up with few requests, and a larger one does not read what it cannot keep.
#pragma once

#include <sys/syscall.h>
#include <sys/uio.h>

#include <atomic>

namespace leveldb {

// The addon sets it, because only JavaScript knows the limits of a container.
std::atomic<int64_t> cacheable_table_bytes(0);

class TableReader {
 public:
  explicit TableReader(int fd) {
    struct stat status;
    bytes_ = fstat(fd, &status) == 0 ? status.st_size : 0;
    open_bytes_ += bytes_;
  }

  ~TableReader() { open_bytes_ -= bytes_; }

  ssize_t Read(int fd, char* scratch, size_t n, off_t offset, bool* gave_up) const {
#if defined(SYS_preadv2) && defined(__LP64__)
    const bool fits = open_bytes_ <= cacheable_table_bytes;
    if (reports_misses_ && (fits || gave_up != NULL)) {
      const long no_wait = 8;  // RWF_NOWAIT, which older C libraries do not define
      const struct iovec target = {scratch, n};
      const ssize_t r = syscall(SYS_preadv2, fd, &target, 1L, offset, 0L, no_wait);
      if (r == static_cast<ssize_t>(n)) return r;
      if (r < 0 && errno != EAGAIN) {
        reports_misses_ = false;
      } else if (gave_up != NULL) {
        *gave_up = true;
        return r;
      } else {
        const off_t missing = offset + (r < 0 ? 0 : r);
        posix_fadvise(fd, missing - missing % kAroundBytes, kAroundBytes, POSIX_FADV_WILLNEED);
      }
    }
#endif
    return pread(fd, scratch, n, offset);
  }

 private:
  static constexpr off_t kAroundBytes = 128 << 10;
  static std::atomic<int64_t> open_bytes_;

  int64_t bytes_;
  mutable std::atomic<bool> reports_misses_{true};
};

std::atomic<int64_t> TableReader::open_bytes_(0);

}  // namespace leveldb
