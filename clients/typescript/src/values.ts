/** Converts between JavaScript values and the gateway's tagged JSON. */

export interface ValueOptions {
  /** Overrides the resource's recorded codec. */
  codec?: "msgpack" | "json" | "bytes" | undefined;
  /**
   * Read tags as `Uint8Array`, `bigint`, `number` and `Map`. Write a `Buffer` as bytes, every
   * number exactly, and an object that resembles a tag as that object.
   */
  lossless?: boolean | undefined;
  /** Makes listings and streams skip a value that the codec cannot read, and report it here. */
  onUndecodable?: ((error: DecodeError) => void) | undefined;
}

/** A stored value that the codec cannot read. */
export class DecodeError extends Error {
  override readonly name = "DecodeError";

  constructor(
    readonly key: string | undefined,
    /** Of the write, or of the listing that contained it. For `leader()`, the token. */
    readonly revision: number,
  ) {
    const what = key === undefined ? "the value" : `key ${JSON.stringify(key)}`;
    super(`cannot decode ${what} at revision ${revision}: pass codec: "bytes", or skip it with onUndecodable`);
  }
}

const TAGS = ["$bytes", "$int", "$float", "$map", "$raw"];
const JSON_CLASSES = ["Object", "Array", "Number", "String", "Boolean"];

/** Like `JSON.stringify`, but tags or refuses what that would change. */
export function encode(value: unknown, { lossless = false }: ValueOptions): string {
  const text: string | undefined = JSON.stringify(value, function (key, item) {
    if (Array.isArray(this) && isOmitted(item)) refuse(`${typeof item} in an array or Map`, "null");
    // `item` is the result of any `toJSON`, which a Buffer has.
    return toForm(lossless && this[key] instanceof Uint8Array ? this[key] : item, lossless);
  });
  return text ?? refuse(typeof value, "null");
}

/** Returns the value of a form. Unless an option asks for more, that is the form itself. */
export function decode(form: any, options: ValueOptions, revision: number, key?: string): any {
  if ((options.lossless || options.onUndecodable) && isUndecodable(form)) throw new DecodeError(key, revision);
  return options.lossless ? fromForm(form) : form;
}

/** Reports a `DecodeError` that the reader wants to skip, and throws any other error. */
export function skip(error: unknown, { onUndecodable }: ValueOptions): undefined {
  if (!(error instanceof DecodeError && onUndecodable)) throw error;
  onUndecodable(error);
}

/** Converts one level. `JSON.stringify` then visits the children of the result. */
function toForm(item: any, lossless: boolean): unknown {
  if (typeof item === "bigint") return { $int: String(item) };
  if (typeof item === "number") {
    if (!lossless) return Number.isFinite(item) ? item : refuse(String(item), "null, or lossless: true");
    if (Object.is(item, -0)) return { $float: "-0.0" };
    return Math.abs(item) <= Number.MAX_SAFE_INTEGER ? item : { $float: String(item) };
  }
  if (typeof item !== "object" || item === null) return item;
  const kind = Object.prototype.toString.call(item).slice(8, -1);
  if (kind === "Uint8Array") return { $bytes: btoa(Array.from(item, (byte: number) => String.fromCharCode(byte)).join("")) };
  if (kind === "Map") return { $map: [...item] };
  if (!JSON_CLASSES.includes(kind) && (kind === "Error" || Symbol.iterator in item || Object.keys(item).length === 0)) {
    refuse(kind, "an array, a plain object or a Uint8Array");
  }
  const tag = lossless && tagOf(item);
  return tag ? { $map: [[tag, item[tag]]] } : item;
}

export function fromForm(form: any): any {
  if (typeof form !== "object" || form === null) return form;
  if (Array.isArray(form)) return form.map(fromForm);
  switch (tagOf(form)) {
    case "$bytes":
      return Uint8Array.from(atob(form.$bytes), (character) => character.charCodeAt(0));
    case "$int":
      return BigInt(form.$int);
    case "$float":
      return Number(form.$float.replace("inf", "Infinity"));
    case "$map": {
      const pairs: [unknown, unknown][] = fromForm(form.$map);
      return pairs.every(([key]) => typeof key === "string") ? Object.fromEntries(pairs) : new Map(pairs);
    }
    default:
      return Object.fromEntries(fromForm(Object.entries(form)));
  }
}

function tagOf(item: any): string | undefined {
  const tag = TAGS.find((name) => Object.hasOwn(item, name) && !isOmitted(item[name]));
  return tag && Object.keys(item).every((key) => key === tag || isOmitted(item[key])) ? tag : undefined;
}

function isUndecodable(form: any): boolean {
  if (typeof form?.$error === "string") return form.$error.startsWith("the value is nested too deeply");
  return tagOf(form ?? {}) === "$raw";
}

function isOmitted(item: unknown): boolean {
  return item === undefined || typeof item === "function" || typeof item === "symbol";
}

function refuse(what: string, instead: string): never {
  throw new TypeError(`${what} is not a JSON value: use ${instead}`);
}
