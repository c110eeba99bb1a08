/// <reference lib="esnext.disposable" preserve="true" />
import { FolkmootError, Scope, TIMER_MAX_MS, hasCode, hasStatus, isTemporary } from "./http.js";
import { pause, sleep, type CallOptions, type Request, type Transport } from "./http.js";

const POLL_WAIT_S = 10;
const POLL_TIMEOUT_MS = 15_000;
/** A wait that cannot be withdrawn in this time expires with its lease. */
const GIVE_UP_MS = 1000;

export interface LeaseOptions extends CallOptions {
  /** How long it outlasts its last renewal, 10,000 by default. */
  ttlMs?: number | undefined;
  /** Limits only the wait. */
  signal?: AbortSignal | undefined;
}

interface Validity {
  id: string;
  waited: number;
  valid_for: number;
}

/** Owns map keys, which are deleted when it ends. It is renewed until it is released. */
export class Lease implements AsyncDisposable {
  /** Aborted on release, and before the cluster could end the lease. Stop, and then release it. */
  readonly signal: AbortSignal;
  /** @internal */ readonly id: string;
  readonly #transport: Transport;
  readonly #ttlMs: number;
  readonly #controller = new AbortController();
  #renewal: string;
  #deadline: number;
  #ended = false;
  #timer: ReturnType<typeof setTimeout> | undefined;

  private constructor(transport: Transport, ttlMs: number, sent: number, validity: Validity) {
    this.id = validity.id;
    this.#transport = transport;
    this.#ttlMs = ttlMs;
    this.#renewal = `leases/${this.id}/renew`;
    this.#deadline = deadlineOf(sent, validity);
    // Read the clock, because timers are late after a pause or while the event loop is blocked.
    this.signal = Object.defineProperties(this.#controller.signal, {
      aborted: { get: () => this.#check() },
      throwIfAborted: {
        value: () => {
          if (this.#check()) throw this.signal.reason;
        },
      },
    });
    this.#watchDeadline();
    this.#renew(sent, validity).catch((error) => this.#end(error));
  }

  /** @internal */
  static async create(transport: Transport, { ttlMs = 10_000, signal }: LeaseOptions) {
    const attemptMs = Math.max(ttlMs / 2, 1000);
    const request = { method: "POST", path: "leases", query: { ttl: ttlMs / 1000 } } as const;
    const created = await transport.call<Validity>({ ...request, signal, attemptMs, repeatable: true });
    return new Lease(transport, ttlMs, created.sent, created.body);
  }

  /** @internal Waits for a grant, under a lease that no other caller shares. */
  static async acquire(transport: Transport, request: Request, options: LeaseOptions) {
    for (;;) {
      const lease = await Lease.create(transport, options);
      try {
        return await lease.#poll(request, options.signal);
      } catch (error) {
        await lease.#release(GIVE_UP_MS);
        options.signal?.throwIfAborted();
        if (!hasStatus(error, 410)) throw error;
      }
    }
  }

  /** Aborts `signal` and ends the lease. Returns false if it is left to expire instead. */
  release(): Promise<boolean> {
    return this.#release(Math.min(Math.max(this.#ttlMs, GIVE_UP_MS), this.#transport.timeoutMs));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.release();
  }

  #release(limitMs: number): Promise<boolean> {
    this.#end();
    const request = { method: "DELETE", path: `leases/${this.id}`, repeatable: true } as const;
    return this.#transport.call(request, limitMs).then(() => true, () => false);
  }

  #end(reason?: unknown): void {
    this.#ended = true;
    clearTimeout(this.#timer);
    this.#controller.abort(reason);
  }

  #check(): boolean {
    if (!this.#ended && performance.now() >= this.#deadline) {
      const detail = "the lease could not be renewed in time";
      this.#end(new FolkmootError({ status: 410, code: "lease_lost", detail, applied: "no" }));
    }
    return this.#ended;
  }

  #watchDeadline(): void {
    if (this.#check()) return;
    const ms = Math.min(this.#deadline - performance.now(), TIMER_MAX_MS);
    this.#timer = setTimeout(() => this.#watchDeadline(), Math.max(ms, 0));
  }

  async #renew(sent: number, validity: Validity): Promise<never> {
    const { signal } = this;
    // An attempt is short, so that there is time for another gateway if one hangs.
    const attemptMs = Math.min(this.#ttlMs / 4, this.#transport.timeoutMs / 2);
    for (let failures = 0; ; ) {
      const due = sent + 1000 * (validity.waited + validity.valid_for / 3);
      await sleep(due - performance.now(), signal);
      try {
        const now = performance.now();
        const request = { method: "POST", path: this.#renewal, signal } as const;
        validity = await this.#transport.attempt<Validity>(request, attemptMs);
        signal.throwIfAborted();
        [sent, failures] = [now, 0];
        this.#deadline = Math.max(this.#deadline, deadlineOf(sent, validity));
      } catch (error) {
        if (hasStatus(error, 410)) throw error;
        await pause(failures++, signal);
      }
    }
  }

  /** Repeating the request with the same lease continues the same wait. */
  async #poll(request: Request, limit: AbortSignal | undefined): Promise<Grant> {
    const scope = new Scope(this.signal, limit);
    const query = { lease: this.id, keep_place: "true", wait: POLL_WAIT_S };
    const poll = { ...request, query, signal: scope.signal };
    try {
      for (let failures = 0; ; failures++) {
        try {
          const { id, token, fence } = await this.#transport.attempt<Grant>(poll, POLL_TIMEOUT_MS);
          this.signal.throwIfAborted();
          this.#renewal = `grants/${id}/renew`; // also notices a grant that was broken
          return Object.assign(this, { token, fence, grantId: id });
        } catch (error) {
          if (hasCode(error, "not_granted")) failures = 0;
          else if (!isTemporary(error)) throw error;
          await pause(failures, scope.signal);
        }
      }
    } finally {
      scope.close();
    }
  }
}

/** A held lock or a leadership term. Each is a lease of its own. */
export interface Grant extends Lease {
  /** The fencing token, for external systems. */
  readonly token: number;
  /** Identifies the grant in fenced writes. */
  readonly fence: string;
  /** @internal */ readonly grantId: string;
}

/** Keeps a tenth of the validity for the holder to stop in. */
function deadlineOf(sent: number, { waited, valid_for }: Validity): number {
  return sent + 1000 * (waited + 0.9 * valid_for);
}
