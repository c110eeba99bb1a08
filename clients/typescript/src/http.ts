export interface ClientOptions {
  /** An access token, for a cluster with TLS. */
  token?: string | undefined;
  /** For a request and its retries, 30,000 by default. One attempt gets half. */
  timeoutMs?: number | undefined;
}

export interface CallOptions {
  /** Aborting a write does not undo it. */
  signal?: AbortSignal | undefined;
}

export interface Problem {
  status: number;
  code: string;
  detail: string;
  applied: "no" | "yes" | "unknown";
}

/** A failed request, or a lost lease or grant. */
export class FolkmootError extends Error {
  override readonly name = "FolkmootError";
  /** The HTTP status: 410 for a lost lease or grant, and 0 if there was no response. */
  readonly status: number;
  /** The gateway's stable code, such as "fenced". */
  readonly code: string;
  /** Whether a write took effect. */
  readonly applied: Problem["applied"];

  constructor({ status, code, detail, applied }: Problem, cause?: unknown) {
    super(`${detail} (${code}, applied: ${applied})`, cause === undefined ? {} : { cause });
    this.status = status;
    this.code = code;
    this.applied = applied;
  }
}

export function hasStatus(error: unknown, status: number): error is FolkmootError {
  return error instanceof FolkmootError && error.status === status;
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof FolkmootError && error.code === code;
}

/** Whether another gateway, or a later attempt, could succeed. */
export function isTemporary(error: unknown): error is FolkmootError {
  if (!(error instanceof FolkmootError)) return false;
  return error.status === 0 || (error.status >= 500 && error.status !== 501);
}

export interface Request extends CallOptions {
  method: "GET" | "PUT" | "POST" | "DELETE";
  path: string;
  query?: Record<string, string | number | bigint | undefined>;
  headers?: Record<string, string>;
  body?: string;
  /** Safe to send again if the outcome is unknown, as every GET is. */
  repeatable?: boolean;
  attemptMs?: number;
}

/** Sends requests to one gateway until that fails, and then to the next. */
export class Transport {
  readonly timeoutMs: number;
  current = 0;
  readonly #urls: string[];
  readonly #headers: Record<string, string>;

  constructor(urls: readonly string[], { token, timeoutMs = 30_000 }: ClientOptions) {
    if (urls.length === 0 || !urls.every((url) => /^https?:\/\//.test(url))) {
      throw new TypeError(`expected gateway URLs like http://127.0.0.1:7480, got [${urls}]`);
    }
    if (!(timeoutMs > 0)) throw new RangeError(`timeoutMs must be positive, got ${timeoutMs}`);
    this.#urls = urls.map((url) => new URL(url).href.replace(/\/*$/, "/v1/"));
    this.#headers = token ? { Authorization: `Bearer ${token.trim()}` } : {};
    this.timeoutMs = timeoutMs;
  }

  /** Sends a request until it succeeds or must not be repeated. */
  async call<T>(request: Request, limitMs = this.timeoutMs): Promise<{ body: T; sent: number }> {
    const end = performance.now() + limitMs;
    for (let failures = 0; ; failures++) {
      const sent = performance.now();
      const attemptMs = Math.min(request.attemptMs ?? Infinity, limitMs / 2, end - sent);
      try {
        return { body: await this.attempt<T>(request, attemptMs), sent };
      } catch (error) {
        if (!isTemporary(error) || (error.applied !== "no" && !request.repeatable)) throw error;
        await pause(failures, request.signal);
        if (performance.now() >= end) throw error;
      }
    }
  }

  async attempt<T>(request: Request, timeoutMs: number): Promise<T> {
    const gateway = this.current;
    const scope = new Scope(request.signal).abortAfter(timeoutMs);
    try {
      const response = await this.open(gateway, request, scope.signal);
      const text = await response.text().catch((cause) => fail(request, cause));
      return (text ? JSON.parse(text) : undefined) as T;
    } catch (error) {
      if (isTemporary(error)) this.leave(gateway);
      throw error;
    } finally {
      scope.close();
    }
  }

  leave(gateway: number): void {
    if (this.current === gateway) this.current = (gateway + 1) % this.#urls.length;
  }

  /** Returns a successful response. */
  async open(gateway: number, request: Request, signal: AbortSignal): Promise<Response> {
    const url = new URL(this.#urls[gateway] + request.path);
    for (const [name, value] of Object.entries(request.query ?? {})) {
      if (value !== undefined) url.searchParams.set(name, String(value));
    }
    const response = await fetch(url, {
      method: request.method,
      headers: new Headers({ ...this.#headers, ...request.headers }),
      body: request.body ?? null,
      redirect: "manual", // following one could turn a write into a GET that succeeds
      signal,
    }).catch((cause) => fail(request, cause));
    if (response.ok) return response;
    const problem = await response.json().catch(() => undefined);
    if (problem?.applied) throw new FolkmootError(problem);
    return fail(request, new Error(`HTTP ${response.status}`), response.status); // a proxy's
  }
}

export function fail(request: Request, cause: Error, status = 0): never {
  request.signal?.throwIfAborted();
  const applied = request.method === "GET" || neverConnected(cause.cause) ? "no" : "unknown";
  const detail = (cause.cause instanceof Error && cause.cause.message) || cause.message;
  throw new FolkmootError({ status, code: "network", detail, applied }, cause);
}

/** Recognizes Node's errors. Other runtimes do not reveal whether a request was sent. */
function neverConnected(cause: unknown): boolean {
  if (cause instanceof AggregateError) return cause.errors.every(neverConnected);
  const { syscall, code } = (cause ?? {}) as { syscall?: string; code?: string };
  return syscall === "connect" || syscall === "getaddrinfo" || code === "UND_ERR_CONNECT_TIMEOUT";
}

export const TIMER_MAX_MS = 2 ** 31 - 1;

/** Follows other signals until it is closed. `AbortSignal.any` leaks in Node 20. */
export class Scope extends AbortController {
  #timer: ReturnType<typeof setTimeout> | undefined;
  readonly #parents: (AbortSignal | undefined)[];
  readonly #follow = (event: Event) => this.abort((event.target as AbortSignal).reason);

  constructor(...parents: (AbortSignal | undefined)[]) {
    super();
    this.#parents = parents;
    for (const parent of parents) {
      if (parent?.aborted) this.abort(parent.reason);
      parent?.addEventListener("abort", this.#follow);
    }
  }

  /** Replaces the timeout. */
  abortAfter(ms: number): this {
    clearTimeout(this.#timer);
    const expire = () => this.abort(new Error("the gateway did not respond in time"));
    if (ms <= TIMER_MAX_MS) this.#timer = setTimeout(expire, Math.max(ms, 0));
    return this;
  }

  close(): void {
    this.abortAfter(Infinity).abort();
    for (const parent of this.#parents) parent?.removeEventListener("abort", this.#follow);
  }
}

export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  const scope = new Scope(signal).abortAfter(ms);
  if (!scope.signal.aborted) await new Promise((resolve) => (scope.signal.onabort = resolve));
  scope.close();
  signal?.throwIfAborted();
}

/** Backs off, with jitter. */
export function pause(failures: number, signal?: AbortSignal): Promise<void> {
  return sleep(5 * 2 ** Math.min(failures, 5) * (1 + Math.random()), signal);
}

/** Encodes a name or key. URL parsers would remove "", "." and "..". */
export function segment(name: string): string {
  return ["", ".", ".."].includes(name) ? `,${name}` : encodeURIComponent(name);
}

/** Like `JSON.stringify`, but rejects what that would silently change to null or nothing. */
export function encode(value: unknown): string {
  const text: string | undefined = JSON.stringify(value, (_, item) => {
    if (typeof item !== "number" || Number.isFinite(item)) return item;
    throw new TypeError(`${item} is not a JSON value: use null or a string`);
  });
  if (text === undefined) throw new TypeError(`${typeof value} is not a JSON value: use null`);
  return text;
}
