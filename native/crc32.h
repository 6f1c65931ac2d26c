// The CRC-32 of zlib, by carry-less multiplication. Node.js computes it with tables on x64, several times slower.
//
// Invariant: folding replaces the bytes so far by 16 or 64 that leave the same remainder. Only the last few go through
// a table.
#pragma once

#include <cpuid.h>
#include <immintrin.h>
#include <array>
#include <cstdint>

namespace fast_crc {

// Polynomials are stored with their bits reversed, as in zlib.
constexpr uint32_t TimesX(uint32_t remainder, int power) {
  while (power-- > 0) remainder = (remainder >> 1) ^ (remainder & 1 ? 0xedb88320 : 0);
  return remainder;
}

constexpr std::array<uint32_t, 256> kTable = [] {
  std::array<uint32_t, 256> table{};
  for (uint32_t byte = 0; byte < 256; byte++) table[byte] = TimesX(byte, 8);
  return table;
}();

inline uint32_t ByTable(uint32_t remainder, const uint8_t* bytes, size_t size) {
  while (size-- > 0) remainder = kTable[(remainder ^ *bytes++) & 0xff] ^ (remainder >> 8);
  return remainder;
}

inline __m128i Load(const uint8_t* bytes) { return _mm_loadu_si128(reinterpret_cast<const __m128i*>(bytes)); }

// Adds a block to the one that starts `kBits` later. The product of two reversed numbers lacks one shift.
template <int kBits>
__attribute__((target("pclmul"))) inline __m128i Fold(__m128i block, __m128i later) {
  constexpr int64_t first = int64_t{TimesX(1u << 31, kBits + 32)} << 1;
  constexpr int64_t second = int64_t{TimesX(1u << 31, kBits - 32)} << 1;
  const __m128i factors = _mm_set_epi64x(second, first);
  return _mm_clmulepi64_si128(block, factors, 0x00) ^ _mm_clmulepi64_si128(block, factors, 0x11) ^ later;
}

__attribute__((target("pclmul"))) inline uint32_t Extend(uint32_t crc, const uint8_t* bytes, size_t size) {
  if (size < 64) return ~ByTable(~crc, bytes, size);
  const uint8_t* const end = bytes + size;
  __m128i a = Load(bytes) ^ _mm_cvtsi32_si128(~crc), b = Load(bytes + 16), c = Load(bytes + 32), d = Load(bytes + 48);
  for (bytes += 64; end - bytes >= 64; bytes += 64) {
    a = Fold<512>(a, Load(bytes));
    b = Fold<512>(b, Load(bytes + 16));
    c = Fold<512>(c, Load(bytes + 32));
    d = Fold<512>(d, Load(bytes + 48));
  }
  __m128i block = Fold<128>(Fold<128>(Fold<128>(a, b), c), d);
  for (; end - bytes >= 16; bytes += 16) block = Fold<128>(block, Load(bytes));
  return ~ByTable(ByTable(0, reinterpret_cast<const uint8_t*>(&block), 16), bytes, end - bytes);
}

inline bool IsSupported() {
  unsigned int eax, ebx, ecx, edx;
  return __get_cpuid(1, &eax, &ebx, &ecx, &edx) && (ecx & bit_PCLMUL) != 0;
}

}  // namespace fast_crc
