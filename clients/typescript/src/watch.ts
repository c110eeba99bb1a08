import { FolkmootError, HEARTBEAT, Scope, fail, hasStatus, isTemporary, pause } from "./http.js";
import type { Request, Transport } from "./http.js";

/** How long a gateway may be silent if it has agreed to `HEARTBEAT`. */
const IDLE_MS = 6000;
/** Other gateways send a heartbeat every 15 s. */
const SILENCE_MS = 40_000;

/**
 * A stream that resumes on any gateway. If it missed changes, it yields "resync": replace your
 * state with that event's. It throws if its signal is aborted, the first connection times out, or
 * the gateway rejects it.
 */
export type Events<E> = AsyncGenerator<E & { revision: number }, void, undefined>;

/** `convert` turns an event's data into the event, or undefined to skip it. A temporary failure is retried. */
export async function* watch<E>(
  transport: Transport,
  request: Request,
  convert: (data: any) => unknown,
): Events<E> {
  let giveUpAt = performance.now() + transport.timeoutMs;
  let headers = {};
  const checkCertificate = transport.certificateCheck();
  for (let failures = 0; ; failures++) {
    const route = transport.route();
    const scope = new Scope(request.signal, route.link.signal).abortAfter(transport.timeoutMs / 2);
    try {
      const response = await transport.open(route, { ...request, headers }, scope.signal);
      giveUpAt = Infinity;
      for await (const { id, event, data } of read(request, response, scope)) {
        if (event === "problem") throw new FolkmootError(JSON.parse(data));
        const converted = await convert({ ...JSON.parse(data), type: event });
        if (converted) yield converted as E & { revision: number };
        [headers, failures] = [{ "Last-Event-ID": id }, 0];
      }
    } catch (error) {
      if (!(isTemporary(error) || hasStatus(error, 429))) throw error;
      if (performance.now() >= giveUpAt) throw error;
      if (giveUpAt < Infinity) checkCertificate(error);
    } finally {
      scope.close();
    }
    transport.leave(route);
    await pause(failures, request.signal);
  }
}

/** Yields the complete events of one connection. */
async function* read(request: Request, response: Response, scope: Scope) {
  const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
  const limitMs = response.headers.get("Preference-Applied") === HEARTBEAT ? IDLE_MS : SILENCE_MS;
  let partial = "";
  let fields = { id: "", event: "", data: "" };
  for (;;) {
    scope.abortAfter(limitMs);
    const { done, value } = await reader.read().catch((cause) => fail(request, cause));
    scope.abortAfter(Infinity);
    if (done) return;
    const lines = (partial + value).split("\n");
    partial = lines.pop()!;
    for (const line of lines) {
      const [, name, text] = /^(id|event|data): (.*)/s.exec(line) ?? [];
      if (name) fields = { ...fields, [name]: text };
      if (line === "" && fields.data) {
        yield fields;
        fields = { id: "", event: "", data: "" };
      }
    }
  }
}
