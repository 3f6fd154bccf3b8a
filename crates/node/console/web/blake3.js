// BLAKE3 in key derivation mode, which browsers lack. The browser test compares it with the members' hashes.

const IV = [0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19];
const PERMUTATION = [2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8];
const LANES = [[0, 4, 8, 12], [1, 5, 9, 13], [2, 6, 10, 14], [3, 7, 11, 15], [0, 5, 10, 15], [1, 6, 11, 12], [2, 7, 8, 13], [3, 4, 9, 14]];
const [CHUNK_START, CHUNK_END, PARENT, ROOT, CONTEXT, MATERIAL] = [1, 2, 4, 8, 32, 64];
const [BLOCK, CHUNK] = [64, 1024];

/** @type {(word: number, bits: number) => number} */
const rotate = (word, bits) => (word >>> bits) | (word << (32 - bits));

/** @type {(chaining: number[], words: number[], counter: number, length: number, flags: number) => number[]} */
function compress(chaining, words, counter, length, flags) {
  const v = Uint32Array.of(...chaining, ...IV.slice(0, 4), counter, 0, length, flags);
  for (let round = 0; round < 7; round++) {
    words.forEach((word, at) => {
      const [a, b, c, d] = LANES[at >> 1];
      v[a] += v[b] + word;
      v[d] = rotate(v[d] ^ v[a], at % 2 ? 8 : 16);
      v[c] += v[d];
      v[b] = rotate(v[b] ^ v[c], at % 2 ? 7 : 12);
    });
    words = PERMUTATION.map((from) => words[from]);
  }
  return chaining.map((_, at) => v[at] ^ v[at + 8]);
}

/** @type {(key: number[], input: Uint8Array, firstChunk: number, mode: number, root: number) => number[]} */
function subtree(key, input, firstChunk, mode, root) {
  if (input.length > CHUNK) {
    const split = 2 ** (31 - Math.clz32(input.length - 1));
    const left = subtree(key, input.subarray(0, split), firstChunk, mode, 0);
    const right = subtree(key, input.subarray(split), firstChunk + split / CHUNK, mode, 0);
    return compress(key, [...left, ...right], 0, BLOCK, mode | PARENT | root);
  }
  for (let at = 0; at === 0 || at < input.length; at += BLOCK) {
    const [block, words] = [input.subarray(at, at + BLOCK), Array(16).fill(0)];
    block.forEach((byte, index) => (words[index >> 2] |= byte << (8 * (index % 4))));
    key = compress(key, words, firstChunk, block.length, mode | (at === 0 ? CHUNK_START : 0) | (at + BLOCK >= input.length ? CHUNK_END | root : 0));
  }
  return key;
}

/** @type {(context: string, material: number[]) => number[]} */
export function deriveKey(context, material) {
  const key = subtree(IV, new TextEncoder().encode(context), 0, CONTEXT, ROOT);
  return subtree(key, Uint8Array.from(material), 0, MATERIAL, ROOT).flatMap((word) => [0, 8, 16, 24].map((shift) => (word >>> shift) & 255));
}
