// Verification of a chain: the genesis against the cluster ID, every hash link, and every seal's quorum of admitted keys.

import { deriveKey } from "./blake3.js";
import * as borsh from "./borsh.js";

/** @param {number[]} bytes */
const toHex = (bytes) => bytes.map((byte) => byte.toString(16).padStart(2, "0")).join("");

/** @param {Block} block */
export const blockHash = (block) => toHex(deriveKey("engenho 2026 chain block v1", borsh.block(block)));

/**
 * @param {Seal} seal
 * @param {string} cluster
 * @param {string} hash The hash of the block, as computed here.
 * @param {Set<string>} admitted
 */
async function verifySeal({ index, signatures }, cluster, hash, admitted) {
  if (new Set(signatures.map(({ member }) => member)).size < Math.min(3, (admitted.size >> 1) + 1)) throw new Error("its seal has too few signatures");
  const digest = deriveKey("engenho 2026 chain seal v1", [...borsh.id(cluster), ...borsh.u64(index), ...borsh.id(hash)]);
  const message = Uint8Array.of(...new TextEncoder().encode("engenho signature v1\0"), ...digest);
  for (const { member, signature } of signatures) {
    if (!admitted.has(member)) throw new Error("it is signed by a key that is not admitted");
    const key = await crypto.subtle.importKey("raw", Uint8Array.from(borsh.id(member)), "Ed25519", false, ["verify"]);
    if (!(await crypto.subtle.verify("Ed25519", key, Uint8Array.from(borsh.signature(signature)), message))) throw new Error("a signature does not match it");
  }
}

/**
 * Returns the hashes of the genesis and the valid blocks after it, and the first fault.
 * @param {Bundle} bundle
 * @param {string} cluster
 * @returns {Promise<{hashes: string[], fault?: string}>}
 */
export async function verify({ genesis, blocks, seals }, cluster) {
  /** @type {string[]} */
  const hashes = [];
  const sealOf = new Map(seals.map((seal) => [seal.index, seal]));
  let admitted = new Set([genesis.founder]);
  try {
    if (toHex(deriveKey("engenho 2026 chain genesis v1", borsh.genesis(genesis))) !== cluster) throw new Error("it is not the genesis of this cluster ID");
    hashes.push(cluster);
    for (const block of blocks) {
      if (block.index !== hashes.length || block.prev !== hashes.at(-1)) throw new Error("it does not link to the block before it");
      const { type, member = "", keep = [] } = block.event;
      if (type === "admit" || type === "admitNode") admitted.add(member);
      if (type === "leave" || type === "expel") admitted.delete(member);
      if (type === "recover") admitted = admitted.intersection(new Set(keep));
      const [hash, seal] = [blockHash(block), sealOf.get(block.index)];
      if (seal) await verifySeal(seal, cluster, hash, admitted);
      hashes.push(hash);
    }
    return { hashes };
  } catch (error) {
    return { hashes, fault: `Block ${hashes.length} failed verification: ${error instanceof Error ? error.message : error}.` };
  }
}
