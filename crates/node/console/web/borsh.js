// The canonical (Borsh) bytes of blocks, from their JSON. The order of fields and variants is that of `revoada_core::chain`.
// Encoding what the page shows, and refusing anything else, ties every shown field to the block's hash.

/** @typedef {(value: any) => number[]} Encoder */

/** @type {(value: unknown) => never} */
function unexpected(value) {
  throw new Error(`unexpected ${JSON.stringify(value)}; if the cluster is newer, update \`engenho ui\``);
}

/** @type {(bytes: number) => Encoder} */
const integer = (bytes) => (value) =>
  Number.isSafeInteger(value) && value >= 0 && value < 256 ** bytes ? Array.from({ length: bytes }, (_, at) => Math.floor(value / 256 ** at) % 256) : unexpected(value);
export const [u8, u32, u64] = [1, 4, 8].map(integer);
/** @type {(bytes: number) => Encoder} */
const hex = (bytes) => (value) =>
  value.length === 2 * bytes && /^[0-9a-f]+$/.test(value) ? Array.from({ length: bytes }, (_, at) => parseInt(value.slice(2 * at, 2 * at + 2), 16)) : unexpected(value);
export const [id, signature] = [32, 64].map(hex);
/** @type {(...values: unknown[]) => Encoder} */
const oneOf = (...values) => (value) => (values.includes(value) ? [values.indexOf(value)] : unexpected(value));
/** @type {(item: Encoder) => Encoder} */
const list = (item) => (values) => [...u32(values.length), ...values.flatMap(item)];
/** @type {Encoder} */
const text = (value) => list(u8)([...new TextEncoder().encode(value)]);
/** @type {Encoder} */
const textMap = (map) => list((name) => [...text(name), ...text(map[name])])(Object.keys(map).sort());
/** @type {(some: Encoder) => Encoder} */
const option = (some) => (value) => (value === null ? [0] : [1, ...some(value)]);
/** @type {(fields: Record<string, Encoder>) => Encoder} */
const struct = (fields) => (value) =>
  Object.keys(value).every((name) => Object.hasOwn(fields, name)) ? Object.entries(fields).flatMap(([name, encode]) => encode(value[name])) : unexpected(value);
/**
 * An enum whose JSON has the variant in the field `type`.
 * @type {(variants: Record<string, Record<string, Encoder>>) => Encoder}
 */
const tagged = (variants) => ({ type, ...fields }) => [...oneOf(...Object.keys(variants))(type), ...struct(variants[type])(fields)];
/**
 * An enum whose JSON is the variant's name, or an object with that one key.
 * @type {(variants: Record<string, Encoder>) => Encoder}
 */
const keyed = (variants) => (value) => {
  const object = typeof value === "string" ? { [value]: {} } : value;
  const [name] = Object.keys(object);
  return [...oneOf(...Object.keys(variants))(name), ...struct({ [name]: variants[name] })(object)];
};

const [unit, bool] = [struct({}), oneOf(false, true)];
const role = oneOf("worker", "standby", "voter", "witness");
const memberClass = oneOf("control", "witness", "node");
const keyKinds = struct({ ca: bool, serviceAccount: bool, encryption: bool });

const access = tagged({
  class: { member: id, class: memberClass },
  ticketIssued: { ticket: id, class: memberClass, expiresMs: u64, uses: u32 },
  ticketRevoked: { ticket: id },
  certificateIssued: { serial: text, user: text, groups: list(text), expiresMs: u64 },
  certificateRevoked: { serial: text },
  hold: { member: id, hold: option(keyed({ drained: unit, pinned: role })) },
  keyRotation: { step: keyed({ request: struct({ keys: keyKinds, graceS: u32 }), finish: unit, add: id, switch: id, drop: id }) },
  receipts: { root: id, count: u32 },
  command: { command: text },
});

const upgrade = tagged({
  begin: { version: text, builds: list(struct({ architecture: text, hash: id })) },
  restart: { member: id, hash: id },
  done: { member: id, hash: id },
  end: { completed: bool },
});

const event = tagged({
  admit: { member: id, name: text, witness: bool },
  leave: { member: id },
  expel: { member: id },
  transition: { member: id, from: role, to: role, replaces: option(id) },
  formation: { formation: struct({ voters: option(u8), standbys: option(u8), spread: oneOf("none", "zone") }) },
  recover: { epoch: u64, survivor: id, keep: list(id), signature },
  level: { level: u32 },
  upgrade: { step: upgrade },
  admitNode: { member: id, name: text },
  access: { change: access, by: id },
  application: { config: struct({ version: u32, settings: textMap }) },
});

export const genesis = struct({ founder: id, founderName: text, createdMs: u64, salt: id });
export const block = struct({ index: u64, prev: id, event, reason: text, epoch: u64, term: u64, logIndex: u64, proposedMs: u64 });
