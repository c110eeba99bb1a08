import { Transport, segment, type ClientOptions } from "./http.js";
import { Lease, type Grant, type LeaseOptions } from "./lease.js";
import { Counter, Election, SharedMap, Topic } from "./resources.js";

export { FolkmootError, type CallOptions, type ClientOptions } from "./http.js";
export type { Grant, Lease, LeaseOptions } from "./lease.js";
export type * from "./resources.js";
export type { Events } from "./watch.js";

/** A client for one or more Folkmoot HTTP gateways. It connects on first use. */
export class Client {
  readonly #transport: Transport;

  constructor(urls: string | readonly string[], options: ClientOptions = {}) {
    this.#transport = new Transport([urls].flat(), options);
  }

  /** Waits for a lock, and holds it until it is released. Locks are not reentrant. */
  lock(name: string, options: LeaseOptions = {}): Promise<Grant> {
    const path = `locks/${segment(name)}/acquire`;
    return Lease.acquire(this.#transport, { method: "POST", path }, options);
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

  election<T = unknown>(name: string): Election<T> {
    return new Election(this.#transport, `elections/${segment(name)}`);
  }

  map<T = unknown>(name: string): SharedMap<T> {
    return new SharedMap(this.#transport, `maps/${segment(name)}`);
  }

  counter(name: string): Counter {
    return new Counter(this.#transport, `counters/${segment(name)}`);
  }

  topic<T = unknown>(name: string): Topic<T> {
    return new Topic(this.#transport, `topics/${segment(name)}`);
  }
}
