/// <reference lib="esnext.disposable" preserve="true" />
import { FolkmootError, Scope, TIMER_MAX_MS, hasCode, hasStatus, isTemporary } from "./http.js";
import { backoffMs, pause, sleep, type CallOptions, type Request, type Route, type Transport } from "./http.js";

const POLL_WAIT_S = 10;
const POLL_TIMEOUT_MS = 15_000;
/** A wait that cannot be withdrawn in this time expires with its lease. */
const GIVE_UP_MS = 1000;

export interface LeaseOptions extends CallOptions {
  /** How long it outlasts its last renewal, 10,000 by default. */
  ttlMs?: number | undefined;
  /** Identifies the holder to operators. */
  label?: string | undefined;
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
  /** The last error since a renewal succeeded. */
  #failure: Error | undefined;
  #timer: ReturnType<typeof setTimeout> | undefined;

  private constructor(transport: Transport, ttlMs: number, sent: number, validity: Validity) {
    this.id = validity.id;
    Object.defineProperty(this, "id", { enumerable: false }); // keeps the secret out of logs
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
    this.#keepRenewing(sent, validity).catch((error) => this.#end(error));
  }

  /** @internal */
  static async create(transport: Transport, { ttlMs = 10_000, label, signal }: LeaseOptions) {
    const attemptMs = Math.max(ttlMs / 2, 1000);
    const request = { method: "POST", path: "leases", query: { ttl: ttlMs / 1000, label } } as const;
    const created = await transport.call<Validity>({ ...request, signal, attemptMs, repeatable: true });
    return new Lease(transport, ttlMs, created.sent, created.body);
  }

  /** @internal Obtains a grant, under a lease that no other caller shares. */
  static async acquire(transport: Transport, request: Request, options: LeaseOptions, mode: "wait" | "try" = "wait") {
    for (;;) {
      const lease = await Lease.create(transport, options);
      try {
        return await (mode === "wait" ? lease.#poll(request, options.signal) : lease.#try(request, options.signal));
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
      const last = this.#failure ? `; last error: ${this.#failure.message}` : "";
      const detail = `the lease could not be renewed in time${last}`;
      this.#end(new FolkmootError({ status: 410, code: "lease_lost", detail, applied: "no" }, this.#failure));
    }
    return this.#ended;
  }

  #watchDeadline(): void {
    if (this.#check()) return;
    const ms = Math.min(this.#deadline - performance.now(), TIMER_MAX_MS);
    this.#timer = setTimeout(() => this.#watchDeadline(), Math.max(ms, 0));
  }

  async #keepRenewing(sent: number, validity: Validity): Promise<never> {
    for (;;) {
      const due = sent + 1000 * (validity.waited + validity.valid_for / 3);
      await sleep(due - performance.now(), this.signal);
      [sent, validity] = await this.#renew();
      this.signal.throwIfAborted();
      this.#failure = undefined;
      this.#deadline = Math.max(this.#deadline, deadlineOf(sent, validity));
    }
  }

  /**
   * Returns the send time and the result of the first attempt that succeeds. Attempts overlap,
   * because a load balancer can send several in a row to a gateway that hangs.
   */
  #renew(): Promise<[number, Validity]> {
    const [transport, scope] = [this.#transport, new Scope(this.signal)];
    const { signal } = scope;
    const attemptMs = Math.min(this.#ttlMs / 4, transport.timeoutMs / 2);
    const pending: Route[] = [];
    let [turn, failures] = [transport.current, 0];
    let next: ReturnType<typeof setTimeout> | undefined;
    return new Promise<[number, Validity]>((resolve, reject) => {
      const sendAfter = (ms: number) => {
        clearTimeout(next);
        next = setTimeout(send, ms);
      };
      const send = async () => {
        const [route, sent] = [transport.route(turn++), performance.now()];
        pending.push(route);
        sendAfter(Math.max(attemptMs / 8, 20));
        try {
          const request = { method: "POST", path: this.#renewal, signal, expectsAbort: true } as const;
          resolve([sent, await transport.attempt<Validity>(request, attemptMs, route)]);
          for (const overtaken of pending.slice(0, pending.indexOf(route))) transport.abandon(overtaken);
        } catch (error) {
          if (signal.aborted || hasStatus(error, 410)) return reject(error);
          this.#failure = error as Error;
          pending.splice(pending.indexOf(route), 1);
          if (pending.length === 0) sendAfter(backoffMs(failures++));
        }
      };
      void send();
    }).finally(() => {
      clearTimeout(next);
      scope.close();
    });
  }

  #grant({ id, token, fence }: Grant): Grant {
    this.signal.throwIfAborted();
    this.#renewal = `grants/${id}/renew`; // also notices a grant that was broken
    const grant = Object.assign(this, { token, fence, grantId: id });
    return Object.defineProperty(grant, "grantId", { enumerable: false });
  }

  async #try(request: Request, signal: AbortSignal | undefined): Promise<Grant> {
    const query = { ...request.query, lease: this.id };
    return this.#grant((await this.#transport.call<Grant>({ ...request, query, signal, repeatable: true })).body);
  }

  /** Repeating the request with the same lease continues the same wait. */
  async #poll(request: Request, limit: AbortSignal | undefined): Promise<Grant> {
    const scope = new Scope(this.signal, limit);
    const query = { ...request.query, lease: this.id, keep_place: "true", wait: POLL_WAIT_S };
    const poll = { ...request, query, signal: scope.signal, expectsAbort: true };
    try {
      for (let failures = 0; ; failures++) {
        try {
          return this.#grant(await this.#transport.attempt<Grant>(poll, POLL_TIMEOUT_MS));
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
