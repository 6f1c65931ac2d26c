// KeyFilter is a Bloom filter of the keys in a write buffer. It is a part of memtable.h.
//
// Invariants:
// 1. `MayContain` is true for every key that was added, whether it was put or deleted.
// 2. One thread adds at a time. LevelDB's mutex orders a write before the reads that must see it.
#pragma once

#include <atomic>
#include <cstdlib>

#include "leveldb/slice.h"
#include "util/hash.h"

namespace leveldb {

class KeyFilter {
 public:
  KeyFilter() = default;
  KeyFilter(const KeyFilter&) = delete;
  ~KeyFilter() { free(words_); }

  void Add(const Slice& key) {
    if (words_ == nullptr) return;
    const uint64_t hash = HashOf(key);
    WordOf(hash).store(WordOf(hash).load(std::memory_order_relaxed) | BitsOf(hash), std::memory_order_relaxed);
  }

  bool MayContain(const Slice& key) const {
    if (words_ == nullptr) return true;
    const uint64_t hash = HashOf(key);
    return (~WordOf(hash).load(std::memory_order_relaxed) & BitsOf(hash)) == 0;
  }

 private:
  // 1 MiB gives eight bits to each key of a write buffer that holds a million small records.
  static constexpr int kIndexBits = 17;

  static uint64_t HashOf(const Slice& key) { return Hash(key.data(), key.size(), 0) * 0x9e3779b97f4a7c15ull; }

  // The four bits of a key share one word, so a lookup misses the processor's cache at most once.
  static uint64_t BitsOf(uint64_t hash) {
    uint64_t bits = 0;
    for (int shift = 23; shift < 64 - kIndexBits; shift += 6) bits |= 1ull << (hash >> shift & 63);
    return bits;
  }

  std::atomic<uint64_t>& WordOf(uint64_t hash) const { return words_[hash >> (64 - kIndexBits)]; }

  // `calloc` leaves new pages untouched, so a write buffer with few keys takes little memory.
  std::atomic<uint64_t>* const words_ = static_cast<std::atomic<uint64_t>*>(calloc(1 << kIndexBits, 8));
};

}  // namespace leveldb
