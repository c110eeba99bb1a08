/**
 * Keeps Node's `fetch` on HTTP/1.1. From Node 26 it negotiates HTTP/2, where an aborted request
 * leaves a silent connection in use, and requests with a body fail when a proxy retires a connection.
 */

/** The part of undici's `Dispatcher` that `fetch` uses. */
interface Dispatcher {
  readonly isMockActive?: boolean;
  dispatch(options: object, handler: object): boolean;
}

/** Returns the process's dispatcher, which has the application's CA, proxy or mocks. */
function globalDispatcher(apiVersion: 1 | 2): Dispatcher | undefined {
  return Reflect.get(globalThis, Symbol.for(`undici.globalDispatcher.${apiVersion}`));
}

/** Adds a dispatcher to the options of `fetch`, if the runtime could otherwise choose HTTP/2. */
export function preferHttp1(url: URL, init: RequestInit): RequestInit {
  // Node creates these when it first needs a class such as `Headers`. Other runtimes have neither.
  const [legacy, current] = [globalDispatcher(1), globalDispatcher(2)];
  if (url.protocol !== "https:" || !legacy || !current) return init;
  // A wrapper of `fetch` may choose its own dispatcher, for a CA or a proxy.
  if (!String(fetch).includes("internal/deps/undici")) return init;
  // A mock can match a request's body only if `fetch` calls it directly.
  if (legacy.isMockActive || current.isMockActive) return init;

  const dispatcher: Dispatcher = {
    dispatch(options, handler) {
      // A `fetch` from before undici 8 has another kind of handler, and needs no change.
      if (!("onRequestStart" in handler)) return legacy.dispatch(options, handler);
      return current.dispatch({ ...options, allowH2: false }, handler);
    },
  };
  return Object.assign(init, { dispatcher });
}
