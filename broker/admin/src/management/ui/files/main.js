// The frame of the page: login, navigation, and the refresh of the view in front.

import { ApiError, get, isLoggedIn, logIn, logInWithToken, logOut } from './api.js';
import { connection, connections } from './connections.js';
import { deadLetters } from './dead_letters.js';
import { element, update } from './elements.js';
import { exchange, exchanges } from './exchanges.js';
import { beginLogin, completeLogin, loadIssuers } from './oauth.js';
import { overview } from './overview.js';
import { queue } from './queue.js';
import { queues } from './queues.js';
import { shovels } from './shovels.js';

/** Time between two refreshes in milliseconds. The broker samples its rates as often. */
const REFRESH = 5000;

/** Views by the first segment of the path behind the `#`: the list, and the view of one object. */
const VIEWS = {
  '': [overview],
  queues: [queues, queue],
  exchanges: [exchanges, exchange],
  connections: [connections, connection],
  'dead-letters': [deadLetters],
  shovels: [shovels],
};

const LINKS = [
  ['', 'Overview'],
  ['queues', 'Queues'],
  ['dead-letters', 'Dead letters'],
  ['exchanges', 'Exchanges'],
  ['connections', 'Connections'],
  ['shovels', 'Shovels'],
];

let user;
let timer;
let running;
/** The address of the data on the page. */
let shown;
/** The token issuers that offer a login. */
let issuers = [];

/** Reads `#/queues/%2F/orders?page=2`. */
function place() {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?');
  const [name, ...names] = path.split('/').map(decodeURIComponent);
  return { name, names, query: Object.fromEntries(new URLSearchParams(query)), user, refresh, go };
}

/** Changes the query of the current view, and loads it after `delay` milliseconds. */
function go(query, delay = 0) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  const path = location.hash.split('?')[0] || '#/';
  const text = new URLSearchParams(given).toString();
  history.replaceState(null, '', text ? `${path}?${text}` : path);
  clearTimeout(timer);
  timer = setTimeout(refresh, delay);
}

/** Logs in with the token in the address, and removes it there. */
function takeToken() {
  const token = location.hash.match(/^#token=(.+)/)?.[1];
  if (!token) return;
  history.replaceState(null, '', '#/');
  if (!isLoggedIn()) logInWithToken(token);
}

/** Uses the token of a login with an issuer, if there is one. */
function takeNewToken(token) {
  if (token) logInWithToken(token);
}

/** Completes a login with an issuer, and shows the first view. */
async function start() {
  takeToken();
  const problem = await completeLogin().then(takeNewToken, (error) => error.message);
  if (!isLoggedIn()) issuers = await loadIssuers();
  await refresh();
  if (problem) showLoginFailure(problem);
}

/** Loads and shows the view in front, and again after a while. */
async function refresh() {
  clearTimeout(timer);
  running?.abort();
  if (!isLoggedIn()) return show(loginForm());
  if (document.hidden) return undefined;
  running = new AbortController();
  const { signal } = running;
  const begin = performance.now();
  try {
    user ??= readUser(await get('whoami', {}, signal));
    const at = place();
    const [list, one] = VIEWS[at.name] ?? [overview];
    const view = at.names.length && one ? one : list;
    const data = await view.load(at, signal);
    if (signal.aborted) return undefined;
    document.title = `${at.names.at(-1) ?? view.title} – Warren`;
    show(frame(at, view.render(data, at)));
    // On a phone, the link of this view may be outside the window.
    if (shown !== location.hash) document.querySelector('[aria-current]')?.scrollIntoView({ block: 'nearest' });
    shown = location.hash;
  } catch (error) {
    if (signal.aborted) return undefined;
    if (!(error instanceof ApiError)) throw error;
    if (error.isLoginNeeded) return leave();
    if (error.error === 'page_out_of_range') return go({ ...place().query, page: '' });
    showProblem(error.status === 404 ? 'This object does not exist. It may have been deleted.' : error.message);
  }
  // A busy broker gets fewer requests.
  timer = setTimeout(refresh, Math.max(REFRESH, 10 * (performance.now() - begin)));
  return undefined;
}

function readUser({ name, tags }) {
  const has = (tag) => tags.includes(tag) || tags.includes('administrator');
  return { name, isMonitor: has('monitoring'), isPolicymaker: has('policymaker') };
}

function show(content) {
  update(document.getElementById('page'), element('div', { id: 'page' }, content));
}

/** Shows an error above the last data of this view, which stays readable, or instead of another view. */
function showProblem(text) {
  const problem = document.getElementById('problem');
  if (problem && shown === location.hash) {
    problem.textContent = text;
    problem.hidden = false;
  } else {
    const content = element('p', { class: 'empty' }, text);
    show(user ? frame(place(), content) : element('main', {}, content));
  }
}

function frame({ name }, content) {
  const links = LINKS.map(([target, label]) => element('a', {
    href: `#/${target}`, 'aria-current': target === name ? 'page' : undefined,
  }, label));
  return [
    element('header', {},
      element('a', { class: 'brand', href: '#/' }, icon(24), 'Warren'),
      element('nav', { 'aria-label': 'Main' }, links),
      element('button', { type: 'button', class: 'quiet', onclick: leave }, `Log out ${user.name}`),
    ),
    element('p', { id: 'problem', role: 'status', hidden: true }),
    element('main', {}, content),
  ];
}

function icon(size) {
  return element('img', { src: new URL('icon.svg', import.meta.url), alt: '', width: size, height: size });
}

/** Forgets the login and all data of the user. */
function leave() {
  logOut();
  location.reload();
}

function loginForm() {
  const field = (label, attributes) => element('label', {}, label, element('input', { required: true, ...attributes }));
  return element('main', {}, element('form', { class: 'login', method: 'post', onsubmit: submitLogin },
    icon(56),
    element('h1', {}, 'Warren'),
    field('User', { name: 'user', autocomplete: 'username', autocapitalize: 'none', autofocus: true }),
    field('Password', { name: 'password', type: 'password', autocomplete: 'current-password' }),
    element('p', { class: 'failure', role: 'alert' }),
    element('button', { class: 'primary' }, 'Log in'),
    issuers.map((issuer) => element('button', {
      type: 'button', onclick: () => beginLogin(issuer).catch((error) => showLoginFailure(error.message)),
    }, `Log in with ${new URL(issuer.issuer).host}`)),
  ));
}

function showLoginFailure(text) {
  const failure = document.querySelector('.failure');
  if (failure) failure.textContent = text;
}

async function submitLogin(event) {
  event.preventDefault();
  const { user: name, password } = event.target.elements;
  try {
    user = readUser(await logIn(name.value, password.value));
    await refresh();
  } catch (error) {
    showLoginFailure(error.isLoginNeeded ? 'The user name or the password is wrong.' : error.message);
    password.select();
  }
}

addEventListener('hashchange', () => {
  scrollTo(0, 0);
  refresh();
});
document.addEventListener('visibilitychange', refresh);
addEventListener('keydown', (event) => {
  const search = document.getElementById('search');
  if (event.key !== '/' || !search || event.target.matches('input, textarea')) return;
  event.preventDefault();
  search.focus();
});
start();
