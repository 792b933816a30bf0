// Login (by password, OAuth or one-time link) and logout.

import { forgetSession, isLoggedIn, openSession, requestSession, send, storageKey, useSession } from './api.js';
import { clearNotes, notifyFailure } from './dialog.js';
import { element } from './elements.js';
import { textField } from './fields.js';
import { button, icon, show } from './layout.js';
import { beginLogin, completeLogin, loadIssuers } from './oauth.js';

/** Storage key for a notice to show on the login form after a reload. */
const NOTICE_KEY = storageKey('notice');

/** The hosts that `kubectl warren ui` uses in its login links. */
const LOOPBACK = ['127.0.0.1', '[::1]', 'localhost'];

/** Shows the login form if needed, and resolves once the browser has a session. */
export async function logIn() {
  let notice = sessionStorage.getItem(NOTICE_KEY);
  sessionStorage.removeItem(NOTICE_KEY);
  try {
    await logInWithLink();
    const token = await completeLogin();
    if (token) await openSession(`Bearer ${token}`);
  } catch (error) {
    notice = error.isLoginNeeded ? 'The broker rejected the token. See the broker logs for the reason.' : error.message;
  }
  if (isLoggedIn()) {
    if (notice) notifyFailure({ message: `${notice} You are still logged in with your previous session.` });
    return;
  }
  const issuers = await loadIssuers();
  await new Promise((done) => {
    show(loginForm(issuers, notice, done));
  });
}

export async function logOut() {
  // If the broker is unreachable, the session expires after the idle timeout.
  await send('DELETE', 'warren/session', undefined, { signal: AbortSignal.timeout(3000) }).catch(() => {});
  clearNotes();
  leave('');
}

/** Clears the session, then reloads to drop the user's data and show the login form with a notice. */
export function leave(notice) {
  forgetSession();
  sessionStorage.setItem(NOTICE_KEY, notice);
  location.reload();
}

/** Logs in with the one-time code in a `#code=` link, if there is one. */
async function logInWithLink() {
  const code = location.hash.match(/^#code=(.+)/)?.[1];
  if (!code) return;
  history.replaceState(null, '', '#/');
  if (!LOOPBACK.includes(location.hostname)) throw new Error('A login link works only on localhost.');
  // Redeem the code before asking, so that nobody else can use it while the question is on screen.
  const token = await requestSession(`Code ${code}`).catch((error) => {
    if (!error.isLoginNeeded) throw error;
    throw new Error('This login link has expired or was already used. Run kubectl warren ui again.');
  });
  const headers = { authorization: `Session ${token}` };
  const { name } = await send('GET', 'whoami', undefined, { headers });
  if (await confirmUser(name)) useSession(token);
  else await send('DELETE', 'warren/session', undefined, { headers });
}

/** Asks whether to log in as `name`. Anybody can send a link to their own account, so never skip this. */
function confirmUser(name) {
  return new Promise((resolve) => {
    show(
      element(
        'main',
        { id: 'link' },
        element(
          'div',
          { class: 'login' },
          icon(56),
          element('h1', {}, 'Log in with this link?'),
          element(
            'p',
            {},
            'You will act as ',
            element('b', {}, element('bdi', {}, name)),
            '. Continue only if you have just run ',
            element('code', {}, 'kubectl warren ui'),
            ' yourself.',
          ),
          button('Continue', () => resolve(true), { class: 'primary' }),
          button('Cancel', () => resolve(false)),
        ),
      ),
    );
  });
}

function loginForm(issuers, notice, done) {
  const failure = element('p', { class: 'failure', role: 'alert' }, notice);
  const fail = (error) => {
    failure.textContent = error.isLoginNeeded
      ? 'Login failed. Check your username and password, or see the broker logs for the reason.'
      : error.message;
  };
  const submit = (event) => {
    event.preventDefault();
    const { user, password } = event.target.elements;
    const bytes = new TextEncoder().encode(`${user.value}:${password.value}`);
    openSession(`Basic ${btoa(String.fromCharCode(...bytes))}`).then(done, (error) => {
      fail(error);
      password.select();
    });
  };
  return element(
    'main',
    { id: 'login' },
    element(
      'form',
      { class: 'login', method: 'post', onsubmit: submit },
      icon(56),
      element('h1', {}, 'Warren'),
      textField('User', 'user', { required: true, autocomplete: 'username', autofocus: true }),
      textField('Password', 'password', { required: true, type: 'password', autocomplete: 'current-password' }),
      failure,
      element('button', { class: 'primary' }, 'Log in'),
      issuers.map((issuer) =>
        button(`Log in with ${new URL(issuer.issuer).host}`, () => beginLogin(issuer, issuers).catch(fail)),
      ),
    ),
  );
}
