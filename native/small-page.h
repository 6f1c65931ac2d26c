// Reads the start of a range with a bounded effort, for a caller that must not block. It is a part of db_impl.cc, and
// patches/14-small-pages.patch connects it to the addon.
//
// Invariants:
// 1. The entries are the first ones of the range, in the state after one whole batch. The read registers no snapshot,
//    so it does not change what a compaction keeps, and may overlap with writes.
// 2. Deleted and overwritten records count towards the limits, and the read never steps beyond the range.
// 3. After the read has given up, it returns no further entry. It may not have seen that entry's newest version.
#pragma once

// An iterator over internal keys that ends with the range, or when the read gives up.
class BoundedIterator : public Iterator {
 public:
  BoundedIterator(Iterator* records, const SmallPage& page, bool* gave_up)
      : records_(records), page_(page), gave_up_(gave_up) {}
  ~BoundedIterator() override { delete records_; }

  bool Valid() const override { return is_valid_; }
  Slice key() const override { return records_->key(); }
  Slice value() const override { return records_->value(); }
  Status status() const override { return records_->status(); }

  void Seek(const Slice& target) override {
    records_->Seek(target);
    Arrive();
  }

  void SeekToFirst() override { Seek(LookupKey(page_.gte, kMaxSequenceNumber).internal_key()); }

  void SeekToLast() override {
    records_->Seek(LookupKey(page_.lt, kMaxSequenceNumber).internal_key());
    if (*gave_up_) return;
    if (records_->Valid()) records_->Prev();
    else records_->SeekToLast();
    Arrive();
  }

  void Next() override {
    records_->Next();
    Arrive();
  }

  void Prev() override {
    records_->Prev();
    Arrive();
  }

 private:
  void Arrive() {
    is_valid_ = !*gave_up_ && records_->Valid() && !IsBeyondRange(key());
    if (!is_valid_) return;
    bytes_ += key().size() + value().size();
    *gave_up_ = ++steps_ > page_.max_steps || bytes_ > page_.max_bytes;
    is_valid_ = !*gave_up_;
  }

  // A key that is too short is passed on, so that it is reported as corrupt.
  bool IsBeyondRange(const Slice& internal_key) const {
    if (internal_key.size() < 8) return false;
    const Slice key = ExtractUserKey(internal_key);
    return page_.reverse ? key.compare(page_.gte) < 0 : key.compare(page_.lt) >= 0;
  }

  Iterator* const records_;
  const SmallPage& page_;
  bool* const gave_up_;
  bool is_valid_ = false;
  size_t steps_ = 0;
  size_t bytes_ = 0;
};

Status DBImpl::ReadSmallPage(SmallPage* page) {
  bool gave_up = false;
  ReadOptions options;
  options.fill_cache = false;
  options.gave_up = &gave_up;
  SequenceNumber sequence;
  uint32_t seed;
  Iterator* records = new BoundedIterator(NewInternalIterator(options, &sequence, &seed), *page, &gave_up);
  Iterator* entries = NewDBIterator(this, user_comparator(), records, sequence, seed);
  if (page->reverse) entries->SeekToLast();
  else entries->SeekToFirst();
  for (uint32_t count = 0; entries->Valid() && !gave_up && count < page->max_entries; count++) {
    // These are the bytes that `Arrive` has counted, because an internal key is 8 bytes longer. So they fit.
    const Slice key = entries->key(), value = entries->value();
    char* entry = page->bytes + page->size;
    EncodeFixed32(entry, key.size());
    EncodeFixed32(entry + 4, value.size());
    memcpy(entry + 8, key.data(), key.size());
    memcpy(entry + 8 + key.size(), value.data(), value.size());
    page->size += 8 + key.size() + value.size();
    if (count + 1 == page->max_entries) break;
    if (page->reverse) entries->Prev();
    else entries->Next();
  }
  page->is_last = !entries->Valid() && !gave_up;
  // LevelDB skips a block that it cannot read, and only records the error.
  const Status status = entries->status();
  delete entries;
  return status;
}
