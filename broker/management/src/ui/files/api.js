// Client for the management API. The browser stores a session token, never a password.

import { parse, stringify } from './json.js';

/** Builds a storage key scoped to the path, because brokers behind one host name share the browser's storage. */
export const storageKey = (name) => `warren.${name}:${location.pathname}`;

export const SESSION_KEY = storageKey('session');

/** This tab's session token. The tab reloads if another tab stores a new one. */
let session = localStorage.getItem(SESSION_KEY);

/** Readable messages for the API's terse error reasons, most of which match RabbitMQ's. */
const REASONS = new Map([
  ['Not Found', 'This object does not exist, or you have no permission for its virtual host.'],
  ['Not_Authorized', 'Your session has ended, possibly because the broker restarted or the leader changed.'],
  ['duplicate request: the broker has already received it', 'The connection closed before the broker responded.'],
  ['vhost_not_found', 'The virtual host does not exist, or you have no permission for it.'],
  ['queue_not_found', 'The queue does not exist.'],
  ['exchange_not_found', 'The exchange does not exist.'],
  ['vhost_or_user_not_found', 'The user or the virtual host does not exist.'],
  ['Not management user', 'This user needs the management, policymaker, monitoring or administrator tag.'],
]);

/** An error response. `reason` is the broker's human-readable message, and `body` is the full JSON response. */
export class ApiError extends Error {
  constructor(status, error, reason, body) {
    super(REASONS.get(reason) ?? reason);
    this.status = status;
    this.error = error;
    this.body = body;
  }

  /** True if the request may have taken effect despite the error, possibly before the browser retried it. */
  get isOutcomeUnknown() {
    if (this.status >= 500) return this.error !== 'blocked' && this.error !== 'busy';
    return this.isLoginNeeded || this.error === 'unreachable' || this.error === 'repeated';
  }

  /** True if the user name or password is wrong, or the session has ended. */
  get isLoginNeeded() {
    return this.status === 401 && this.error === 'not_authorized';
  }
}

export function isLoggedIn() {
  return session !== null;
}

/** Exchanges credentials for a session. `authorization` is the value of the Authorization header. */
export async function openSession(authorization) {
  useSession(await requestSession(authorization));
}

/** Like `openSession`, but only returns the session's token, without logging the browser in. */
export async function requestSession(authorization) {
  const { token } = await send('POST', 'warren/session', undefined, { headers: { authorization } });
  return token;
}

/** Logs the browser in with a session's token. */
export function useSession(token) {
  session = token;
  localStorage.setItem(SESSION_KEY, token);
}

export function forgetSession() {
  // Another tab may have logged in again already.
  if (localStorage.getItem(SESSION_KEY) === session) localStorage.removeItem(SESSION_KEY);
}

/** Builds a URL path, escaping each segment and skipping undefined ones. */
export function path(...segments) {
  return segments
    .filter((segment) => segment !== undefined)
    .map(encodeURIComponent)
    .join('/');
}

/** Appends the non-empty parameters as a query string. */
export function withQuery(target, query) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  return given.length ? `${target}?${new URLSearchParams(given)}` : target;
}

/** Reads an object. */
export function get(target, query = {}, signal) {
  return send('GET', withQuery(target, query), undefined, { signal });
}

/** Reads an object, or returns null if it does not exist. */
export async function find(target, signal) {
  try {
    return await get(target, {}, signal);
  } catch (error) {
    if (error.status === 404) return null;
    throw error;
  }
}

/** Creates an object, failing if the name is taken. A plain PUT would overwrite the existing one. */
export async function create(target, body, query = {}) {
  if (await find(target)) throw new Error('This name is already in use. Choose a different one.');
  await send('PUT', withQuery(target, query), body);
}

/** Refetches an object before overwriting it. Throws if any of `fields` differs from the `shown` version. */
export async function getUnchanged(target, shown, fields) {
  const current = await get(target);
  requireUnchanged(current, shown, fields);
  return current;
}

/** Throws if `current` is missing or differs from `shown` in any of `fields`. */
export function requireUnchanged(current, shown, fields) {
  if (!current || fields.some((field) => stringify(current[field]) !== stringify(shown[field]))) {
    throw new Error('This object has changed since you opened the dialog. Cancel and try again.');
  }
}

/** Sends an object as JSON, or a file unchanged. Returns the parsed response, or null if it has no body. */
export async function send(method, target, body, options = {}) {
  const text = await request(target, { method, body: body instanceof Blob ? body : stringify(body), ...options });
  return text ? parse(text) : null;
}

/**
 * Returns the text of a successful response, or throws. `options` are passed to `fetch`.
 *
 * @param {string} target
 * @param {Omit<RequestInit, 'headers'> & { headers?: Record<string, string> }} [options]
 */
export async function request(target, { method = 'GET', headers, ...options } = {}) {
  // The browser would normalize "." and ".." segments and end up addressing a different object.
  if (/\/\.{1,2}(\/|\?|$)/.test(target)) {
    throw new ApiError(0, 'bad_name', 'A browser cannot address the names "." and "..". Use an AMQP client for them.');
  }
  let response;
  let text;
  try {
    response = await fetch(`api/${target}`, {
      method,
      headers: headers?.authorization ? headers : { ...sessionHeaders(method), ...headers },
      // Keeps the browser from showing its own password prompt.
      credentials: 'omit',
      cache: 'no-store',
      ...options,
    });
    text = await response.text();
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new ApiError(0, 'unreachable', 'The broker is not responding.');
  }
  if (!response.ok) throw errorOf(response.status, text);
  return text;
}

function sessionHeaders(method) {
  const headers = { authorization: `Session ${session}` };
  // Browsers retry automatically when a connection drops. This id lets the broker reject the duplicate.
  if (method !== 'GET') headers['warren-request-id'] = crypto.getRandomValues(new BigUint64Array(1))[0];
  return headers;
}

function errorOf(status, text) {
  const fallback = `The broker or a proxy returned HTTP status ${status}.`;
  try {
    const body = JSON.parse(text);
    return new ApiError(status, body.error, body.reason ?? fallback, body);
  } catch {
    return new ApiError(status, undefined, fallback);
  }
}
