// Requests to the management API. The credentials stay in this tab and are sent only as a header.

const KEY = 'authorization';

let authorization = sessionStorage.getItem(KEY);

/** An error response. `reason` is the broker's sentence for people. */
export class ApiError extends Error {
  constructor(status, error, reason) {
    super(reason);
    this.status = status;
    this.error = error;
  }

  /** True if the user name or password is wrong, or the login has expired. */
  get isLoginNeeded() {
    return this.status === 401 && this.error === 'not_authorized';
  }
}

export function isLoggedIn() {
  return authorization !== null;
}

/** Checks a user name and password, and keeps them until the tab is closed. Returns the user with its tags. */
export async function logIn(name, password) {
  const octets = new TextEncoder().encode(`${name}:${password}`);
  authorization = `Basic ${btoa(String.fromCharCode(...octets))}`;
  try {
    const user = await get('whoami');
    sessionStorage.setItem(KEY, authorization);
    return user;
  } catch (error) {
    logOut();
    throw error;
  }
}

/** Uses the token of a link such as `#token=…`, which `kubectl warren ui` opens. */
export function logInWithToken(token) {
  authorization = `Bearer ${token}`;
  sessionStorage.setItem(KEY, authorization);
}

export function logOut() {
  authorization = null;
  sessionStorage.removeItem(KEY);
}

/** Builds a path from its segments, which may contain any characters. */
export function path(...segments) {
  return segments.map(encodeURIComponent).join('/');
}

/** Reads an object. `query`: parameters; empty ones are left out. */
export function get(path, query = {}, signal = undefined) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  const text = new URLSearchParams(given).toString();
  return send('GET', text ? `${path}?${text}` : path, undefined, signal);
}

/** Sends a request. Returns the response's object, or null if the response has no body. */
export async function send(method, path, body = undefined, signal = undefined, headers = {}) {
  let response;
  try {
    response = await fetch(`api/${path}`, {
      method,
      signal,
      headers: { authorization, ...headers },
      body: body && JSON.stringify(body),
      // The browser would otherwise ask for a password in a window of its own.
      credentials: 'omit',
    });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new ApiError(0, 'unreachable', 'The broker does not answer. It may be restarting.');
  }
  const text = await response.text();
  const answer = text ? JSON.parse(text) : null;
  if (response.ok) return answer;
  throw new ApiError(response.status, answer?.error, answer?.reason ?? response.statusText);
}
