// OAuth 2 login, using the authorization code flow with PKCE (RFC 6749 and RFC 7636).

import { storageKey } from './api.js';

/** Session storage key for the login in progress. */
const KEY = storageKey('oauth');

/** Loads the token issuers that have an OAuth client configured for this UI. */
export async function loadIssuers() {
  const response = await fetch('page/issuers', { credentials: 'omit' }).catch(() => null);
  return response?.ok ? response.json() : [];
}

/** Redirects to an issuer's login page. `issuers` lists all issuers that offer a login. */
export async function beginLogin({ issuer, client_id: client, scope }, issuers) {
  if (!crypto.subtle) throw new Error('OAuth login requires HTTPS.');
  const url = `${issuer.replace(/\/$/, '')}/.well-known/openid-configuration`;
  const endpoints = await fetchJson(url, {});
  // OpenID Connect Discovery 1.0, section 4.3.
  if (endpoints.issuer !== issuer)
    throw new Error(`${url} describes the issuer ${endpoints.issuer} instead of ${issuer}.`);
  // The content security policy blocks other origins. Fail now rather than after the user has logged in.
  if (new URL(endpoints.token_endpoint).origin !== new URL(issuer).origin) {
    throw new Error(
      `The token endpoint ${endpoints.token_endpoint} is on a different host from the issuer, which this UI does not support. Log in with a password instead.`,
    );
  }
  const needsName =
    endpoints.authorization_response_iss_parameter_supported === true ||
    issuers.some((other) => other.issuer !== issuer);
  const verifier = random();
  const state = random();
  const begun = { issuer, needsName, endpoint: endpoints.token_endpoint, client, verifier, state, view: location.hash };
  sessionStorage.setItem(KEY, JSON.stringify(begun));
  const target = new URL(endpoints.authorization_endpoint);
  const query = {
    response_type: 'code',
    client_id: client,
    redirect_uri: here(),
    scope,
    state,
    code_challenge: encode(await crypto.subtle.digest('SHA-256', new TextEncoder().encode(verifier))),
    code_challenge_method: 'S256',
  };
  for (const [name, value] of Object.entries(query)) target.searchParams.set(name, value);
  location.assign(target);
}

/** Completes the login if the issuer has just redirected back. Returns the access token, or null otherwise. */
export async function completeLogin() {
  const begun = JSON.parse(sessionStorage.getItem(KEY) ?? 'null');
  const answer = new URLSearchParams(location.search);
  if (!begun || !answer.has('state')) return null;
  sessionStorage.removeItem(KEY);
  history.replaceState(null, '', here() + begun.view);
  if (answer.get('state') !== begun.state) throw new Error('This login was not started from this page. Try again.');
  checkIssuer(answer.get('iss'), begun);
  const code = answer.get('code');
  if (code === null)
    throw new Error(answer.get('error_description') ?? `The issuer returned an error: ${answer.get('error')}`);
  const form = {
    grant_type: 'authorization_code',
    code,
    redirect_uri: here(),
    client_id: begun.client,
    code_verifier: begun.verifier,
  };
  const token = await fetchJson(begun.endpoint, { method: 'POST', body: new URLSearchParams(form) });
  return token.access_token;
}

/** Prevents mix-up attacks, where one issuer redirects to another to obtain its authorization code (RFC 9207). */
function checkIssuer(named, { issuer, needsName }) {
  if (named === null && needsName) {
    throw new Error(
      `The login response does not identify the issuer. Enable the iss parameter at ${issuer}, or set client_id for one issuer only.`,
    );
  }
  if (named !== null && named !== issuer)
    throw new Error(`The login started at ${issuer}, but the response came from ${named}.`);
}

async function fetchJson(url, options) {
  let response;
  try {
    response = await fetch(url, { credentials: 'omit', ...options });
  } catch {
    throw new Error(`${new URL(url).origin} is not responding, or does not allow requests from this page (CORS).`);
  }
  const body = await response.json();
  if (!response.ok) throw new Error(body.error_description ?? `The issuer returned HTTP status ${response.status}.`);
  return body;
}

/** This page's URL without the query and fragment. It must be registered with the issuer as a redirect URI. */
function here() {
  return location.origin + location.pathname;
}

function random() {
  return encode(crypto.getRandomValues(new Uint8Array(32)));
}

/** Base64url without padding (RFC 4648 section 5). */
function encode(octets) {
  const text = btoa(String.fromCharCode(...new Uint8Array(octets)));
  return text.replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');
}
