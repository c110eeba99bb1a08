import { hasCode, segment, type CallOptions, type Request, type Transport } from "./http.js";
import { Lease, type Grant, type LeaseOptions } from "./lease.js";
import { decode, encode, fromForm, skip, type ValueOptions } from "./values.js";
import { watch, type Events } from "./watch.js";

export interface WriteOptions extends CallOptions {
  /** Fail with the code "fenced" unless this grant is still held when the write is applied. */
  fence?: Grant | undefined;
}

export interface SetOptions extends WriteOptions {
  /** Delete the key after this time. */
  ttlMs?: number | undefined;
  /** Delete the key when this lease ends. */
  lease?: Lease | undefined;
}

export interface PrefixOptions extends CallOptions {
  prefix?: string | undefined;
}

/** `ageMs` and `removeIdle` apply to a new topic. An existing topic keeps its settings. */
export interface TopicOptions extends ValueOptions {
  /** Keep each message for at most this time. */
  ageMs?: number | undefined;
  /** Remove the topic once it is empty and unused. This needs `ageMs`. */
  removeIdle?: boolean | undefined;
}

export type Item<T> = { key: string; value: T };
export type Leader<T> = { token: number; value: T };
export type MapEvent<T> =
  | { type: "resync"; items: Item<T>[] }
  | { type: "set"; key: string; value: T }
  | { type: "deleted"; key: string; reason: string };
export type CounterEvent = { type: "resync" | "set"; value: bigint };
/** "ready" starts a subscription without `since`, and "resync" marks lost messages. */
export type TopicEvent<T> = { type: "message"; value: T } | { type: "ready" | "resync" };
export type ElectionEvent<T> =
  | { type: "resync"; leader: Leader<T> | null }
  | { type: "elected" | "proclaimed"; leader: Leader<T> }
  | { type: "vacant"; leader: null; cause: string };

type Page<T> = { items: Item<T>[]; next: string | null; revision: number };
type Reading = { value: number | { $int: string } };
type Written = { revision: number };

abstract class Resource {
  /** @internal */
  constructor(
    /** @internal */ protected readonly transport: Transport,
    /** @internal */ protected readonly path: string,
    /** @internal */ protected readonly values: ValueOptions = {},
    /** @internal */ protected readonly settings: Request["query"] = {},
  ) {}

  /** @internal */
  protected async send<R>(request: Request, { signal, fence }: WriteOptions): Promise<R> {
    const query = { ...request.query, codec: this.values.codec, fence: identifier("fence", fence, "fence") };
    const path = this.path + request.path;
    return (await this.transport.call<R>({ ...request, path, query, signal })).body;
  }

  /** @internal */
  protected events({ signal }: CallOptions, query: Request["query"] = {}): Request {
    return { method: "GET", path: `${this.path}/events`, query: { ...query, codec: this.values.codec }, signal };
  }

  /** @internal Decodes the value of an event or item in place. Returns undefined to skip it. */
  protected decoded(data: any, revision: number = data.revision): any {
    const owner = data.leader ?? data;
    try {
      if ("value" in owner) owner.value = decode(owner.value, this.values, revision, data.key);
      return data;
    } catch (error) {
      return skip(error, this.values);
    }
  }
}

/** Returns what identifies a grant or lease. Ignoring a wrong type would leave a write unguarded. */
function identifier(option: string, owner: Partial<Grant> | undefined, field: "fence" | "id"): string | undefined {
  if (owner == null) return undefined;
  if (typeof owner[field] === "string") return owner[field];
  const source = field === "id" ? "lease()" : "lock() or campaign()";
  throw new TypeError(`${option} has the wrong type (${typeof owner}): pass the awaited result of ${source}`);
}

/** Holds JSON values of type T. */
export class SharedMap<T> extends Resource {
  async get(key: string, options: CallOptions = {}): Promise<{ value: T; version: number } | undefined> {
    try {
      const request = { method: "GET", path: `/keys/${segment(key)}` } as const;
      const entry = await this.send<{ value: unknown; version: number }>(request, options);
      return { ...entry, value: decode(entry.value, this.values, entry.version, key) };
    } catch (error) {
      if (hasCode(error, "not_found")) return undefined;
      throw error;
    }
  }

  /** Returns the key's new version. */
  set(key: string, value: T, options: SetOptions = {}): Promise<number> {
    return this.#put(key, value, {}, options);
  }

  /** Sets the key if it has this version, where 0 means absent. Returns whether it did. */
  async compareAndSwap(key: string, version: number, value: T, options: SetOptions = {}): Promise<boolean> {
    const condition: Record<string, string> =
      version === 0 ? { "If-None-Match": "*" } : { "If-Match": `"${version}"` };
    try {
      await this.#put(key, value, condition, options);
      return true;
    } catch (error) {
      if (hasCode(error, "condition_failed")) return false;
      throw error;
    }
  }

  /** Returns whether the key existed. */
  async delete(key: string, options: WriteOptions = {}): Promise<boolean> {
    const request = { method: "DELETE", path: `/keys/${segment(key)}` } as const;
    return (await this.send<{ deleted: boolean }>(request, options)).deleted;
  }

  /** Returns the items in key order. It reads one page at a time. */
  list(options: PrefixOptions = {}): Promise<Item<T>[]> {
    return this.#complete({ items: [], next: "", revision: 0 }, options);
  }

  /** Yields "resync" with all items, and then each change. */
  watch(options: PrefixOptions = {}): Events<MapEvent<T>> {
    const request = this.events(options, { prefix: options.prefix });
    return watch(this.transport, request, async ({ next, ...event }) =>
      event.items ? { ...event, items: await this.#complete({ ...event, next }, options) } : this.decoded(event),
    );
  }

  async #put(key: string, value: T, headers: Record<string, string>, options: SetOptions) {
    const query = { ttl: options.ttlMs && options.ttlMs / 1000, lease: identifier("lease", options.lease, "id") };
    const request = { method: "PUT", path: `/keys/${segment(key)}`, query, headers } as const;
    return (await this.send<Written>({ ...request, body: encode(value, this.values) }, options)).revision;
  }

  /** Decodes the items of a page, and of all that follow it. */
  async #complete(page: Page<unknown>, options: PrefixOptions): Promise<Item<T>[]> {
    const items: Item<T>[] = [];
    for (;;) {
      items.push(...page.items.flatMap((item) => this.decoded(item, page.revision) ?? []));
      if (page.next === null) return items;
      const query = { prefix: options.prefix, cursor: page.next, limit: 1000 };
      page = await this.send({ method: "GET", path: "", query }, options);
    }
  }
}

/** A 64-bit integer that starts at 0. */
export class Counter extends Resource {
  async get(options: CallOptions = {}): Promise<bigint> {
    return integer(await this.send({ method: "GET", path: "" }, options));
  }

  /** Returns the new value. */
  async add(by: number | bigint = 1, options: WriteOptions = {}): Promise<bigint> {
    return integer(await this.send({ method: "POST", path: "/add", query: { by } }, options));
  }

  async set(value: number | bigint, options: WriteOptions = {}): Promise<void> {
    await this.send({ method: "PUT", path: "", body: String(BigInt(value)) }, options);
  }

  watch(options: CallOptions = {}): Events<CounterEvent> {
    return watch(this.transport, this.events(options), (data) => ({ ...data, value: integer(data) }));
  }
}

function integer({ value }: Reading): bigint {
  return BigInt(fromForm(value));
}

/** Delivers JSON messages of type T to all subscribers. */
export class Topic<T> extends Resource {
  /** Returns the message's revision. */
  async publish(value: T, options: WriteOptions = {}): Promise<number> {
    const request = { method: "POST", path: "/messages", body: encode(value, this.values) } as const;
    return (await this.send<Written>({ ...request, query: this.settings }, options)).revision;
  }

  /** Yields new messages, or all retained ones after the revision `since`. */
  subscribe(options: CallOptions & { since?: number | undefined } = {}): Events<TopicEvent<T>> {
    const request = this.events(options, { ...this.settings, since: options.since });
    return watch(this.transport, request, (data) => this.decoded(data));
  }
}

/** Chooses one leader, which publishes a value of type T, such as its address. */
export class Election<T> extends Resource {
  /** Waits to become the leader. Release the term to resign. */
  async campaign(value: T, options: LeaseOptions = {}): Promise<Grant> {
    const request = { method: "POST", path: `${this.path}/campaign`, body: encode(value, this.values) } as const;
    return Lease.acquire(this.transport, { ...request, query: { codec: this.values.codec } }, options);
  }

  /** Changes the value that the leader publishes. */
  async proclaim(term: Grant, value: T, { signal }: CallOptions = {}): Promise<void> {
    const path = `grants/${term.grantId}/value`;
    await this.transport.call({ method: "PUT", path, body: encode(value, this.values), signal });
  }

  async leader(options: CallOptions = {}): Promise<Leader<T> | null> {
    const { leader } = await this.send<ElectionEvent<T>>({ method: "GET", path: "" }, options);
    return leader && { ...leader, value: decode(leader.value, this.values, leader.token) };
  }

  watch(options: CallOptions = {}): Events<ElectionEvent<T>> {
    return watch(this.transport, this.events(options), (data) => this.decoded(data));
  }
}
