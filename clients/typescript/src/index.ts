import { Transport, hasCode, segment, type ClientOptions, type Request } from "./http.js";
import { Lease, type Grant, type LeaseOptions } from "./lease.js";
import { Counter, Election, SharedMap, Topic, type TopicOptions } from "./resources.js";
import type { ValueOptions } from "./values.js";

export { FolkmootError, type CallOptions, type ClientOptions } from "./http.js";
export type { Grant, Lease, LeaseOptions } from "./lease.js";
export type * from "./resources.js";
export { DecodeError, type ValueOptions } from "./values.js";
export type { Events } from "./watch.js";

/** A client for one or more Folkmoot HTTP gateways. It connects on first use. */
export class Client {
  readonly #transport: Transport;

  constructor(urls: string | readonly string[], options: ClientOptions = {}) {
    this.#transport = new Transport([urls].flat(), options);
  }

  /** Replaces the access token. Held locks stay valid if the new token has the same identity. */
  setToken(token: string): void {
    this.#transport.setToken(token);
  }

  /** Waits for a lock, and holds it until it is released. Locks are not reentrant. */
  lock(name: string, options: LeaseOptions = {}): Promise<Grant> {
    return Lease.acquire(this.#transport, lockRequest(name, options), options);
  }

  /**
   * Like `lock`, but returns false instead of waiting for another holder.
   * A write rejects false as its `fence`, whereas undefined would mean that it has none.
   */
  async tryLock(name: string, options: LeaseOptions = {}): Promise<Grant | false> {
    try {
      return await Lease.acquire(this.#transport, lockRequest(name, options), options, "try");
    } catch (error) {
      if (hasCode(error, "not_granted")) return false;
      throw error;
    }
  }

  /** Runs `work` under a lock. If the lock was lost before `work` returned, it throws. */
  async withLock<R>(name: string, work: (lock: Grant) => R | Promise<R>, options: LeaseOptions = {}): Promise<R> {
    const lock = await this.lock(name, options);
    try {
      const result = await work(lock);
      lock.signal.throwIfAborted();
      return result;
    } finally {
      await lock.release();
    }
  }

  lease(options: LeaseOptions = {}): Promise<Lease> {
    return Lease.create(this.#transport, options);
  }

  election<T = unknown>(name: string, options: ValueOptions = {}): Election<T> {
    return new Election(this.#transport, `elections/${segment(name)}`, options);
  }

  map<T = unknown>(name: string, options: ValueOptions = {}): SharedMap<T> {
    return new SharedMap(this.#transport, `maps/${segment(name)}`, options);
  }

  counter(name: string): Counter {
    return new Counter(this.#transport, `counters/${segment(name)}`);
  }

  topic<T = unknown>(name: string, options: TopicOptions = {}): Topic<T> {
    const settings = { age: options.ageMs && options.ageMs / 1000, remove_idle: options.removeIdle };
    return new Topic(this.#transport, `topics/${segment(name)}`, options, settings);
  }
}

function lockRequest(name: string, { label }: LeaseOptions): Request {
  return { method: "POST", path: `locks/${segment(name)}/acquire`, query: { label } };
}
