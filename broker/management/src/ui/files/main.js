// The UI shell, and periodic refresh of the current view.

import { ApiError, get, SESSION_KEY, storageKey, withQuery } from './api.js';
import { keepFailures } from './dialog.js';
import { element } from './elements.js';
import { options } from './fields.js';
import { listed, timeOfDay } from './format.js';
import { isExact } from './json.js';
import { button, empty, icon, show } from './layout.js';
import { leave, logIn, logOut } from './login.js';
import { groupLinks, mainLinks, mayOpen, viewOf } from './navigation.js';
import { loadActiveAlarms } from './views/alarms.js';
import { loadCopyNotice } from './views/migration.js';

/** Refresh interval in milliseconds, matching how often the broker samples its rates. */
const REFRESH = 5000;

/** Session storage key for the selected virtual host. */
const VHOST_KEY = storageKey('vhost');

/** The user, virtual hosts, cluster name and cluster state as of the last refresh. */
let context;
let timer;
let running;
/** The path of the view on screen, and when its data was loaded. */
let shown;

/**
 * Returns the current location and context, which is passed to every view. For `#/queues/%2F/orders?page=2`, `name` is
 * "queues", `names` is ["/", "orders"] and `query` is { page: "2" }. `vhost` is the selected virtual host, or undefined
 * for all.
 */
function place() {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?');
  const [name, ...names] = path.split('/').map(decode);
  const vhost = context.vhosts.find((known) => known.name === sessionStorage.getItem(VHOST_KEY))?.name;
  return { ...context, path, name, names, query: Object.fromEntries(new URLSearchParams(query)), vhost, refresh, go };
}

function decode(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** Updates the current view's query parameters, and reloads the view after `delay` milliseconds. */
function go(changes, delay = 0) {
  const { path, query } = place();
  history.replaceState(null, '', withQuery(`#/${path}`, { ...query, ...changes }));
  running?.abort();
  clearTimeout(timer);
  timer = setTimeout(refresh, delay);
}

/** Loads and renders the current view, then schedules the next refresh. */
async function refresh() {
  clearTimeout(timer);
  running?.abort();
  if (document.hidden) return;
  running = new AbortController();
  const { signal } = running;
  const begin = performance.now();
  // Requests to a frozen broker hang instead of failing, so tell the user if this one is slow.
  timer = setTimeout(showProblem, REFRESH, 'Waiting for the broker to respond.');
  try {
    const loaded = await loadContext(signal);
    if (!context) keepFailures(loaded.user.name);
    context = loaded;
    await showView(place(), signal);
  } catch (error) {
    if (!signal.aborted) handleError(error);
  }
  if (signal.aborted) return;
  clearTimeout(timer);
  // Back off when the broker is slow to respond.
  const pause = Math.min(6 * REFRESH, 10 * (performance.now() - begin));
  timer = setTimeout(refresh, Math.max(REFRESH, pause));
}

async function loadContext(signal) {
  const [{ name, tags }, vhosts, cluster, alarms] = await Promise.all([
    get('whoami', {}, signal),
    get('vhosts', { disable_stats: true, columns: 'name,publishers_blocked,warnings' }, signal),
    get('cluster-name', {}, signal),
    loadActiveAlarms(signal),
  ]);
  const has = (tag) => tags.includes(tag) || tags.includes('administrator');
  const copyNotice = has('monitoring') ? await loadCopyNotice(signal) : null;
  return { user: { name, has }, vhosts, cluster: cluster.name, alarms, copyNotice };
}

async function showView(at, signal) {
  const view = viewOf(at);
  const title = at.names.length ? at.names.toReversed().join(' in ') : view.title;
  document.title = `${title} – ${at.cluster} – Warren`;
  if (!mayOpen(view, at)) {
    showInstead(`You need the ${view.needs} tag to view this page.`);
    return;
  }
  const data = await view.load(at, signal);
  if (signal.aborted) return;
  show(frame(at, view.render(data, at)));
  // On a phone, the current view's navigation link may be scrolled out of sight.
  if (shown?.path !== at.path) document.querySelector('[aria-current]')?.scrollIntoView({ block: 'nearest' });
  shown = { path: at.path, time: new Date() };
}

function handleError(error) {
  if (!(error instanceof ApiError)) reportError(error);
  if (error.isLoginNeeded) leave('Your session has ended. Log in again.');
  else if (error.error === 'page_out_of_range') go({ page: '', inbound: '' });
  else if (error.status === 404) showInstead(error.message);
  else showProblem(error.message);
}

/** Shows an error above the view's last loaded data, which stays visible. */
function showProblem(text) {
  if (!shown || shown.path !== place().path) {
    showInstead(text);
    return;
  }
  const banner = document.getElementById('problem');
  banner?.replaceChildren(`${text} The data below is from ${timeOfDay(shown.time)}.`);
}

function showInstead(text) {
  const content = [element('h1', {}, 'Not available'), empty(text)];
  show(context ? frame(place(), content) : element('main', {}, content, button('Log out', logOut)));
  shown = undefined;
}

function frame(at, content) {
  return [
    element(
      'header',
      {},
      element('a', { class: 'brand', href: '#/' }, icon(24), 'Warren', element('bdi', {}, at.cluster)),
      vhostSelector(at),
      button(`Log out ${at.user.name}`, logOut, { class: 'quiet' }),
      mainLinks(at),
    ),
    element('p', { id: 'problem', class: 'banner', role: 'status' }),
    element('p', { class: 'banner', role: 'status' }, blockNotice(at)),
    element('p', { class: 'banner calm', role: 'status' }, at.copyNotice),
    // A per-view ID keeps typed text from carrying over to the next view.
    element('main', {}, groupLinks(at), element('div', { id: `view/${at.path}`, class: 'view' }, content)),
  ];
}

function blockNotice({ alarms, vhosts }) {
  if (alarms.length) return 'A memory or disk alarm is blocking publishers.';
  const full = vhosts.filter((vhost) => vhost.publishers_blocked).map(({ name }) => name);
  return full.length > 0 && `The max-stored-bytes limit is blocking publishers in ${listed(full, 'virtual host')}.`;
}

function vhostSelector({ name, vhost, vhosts }) {
  const select = ({ target }) => {
    sessionStorage.setItem(VHOST_KEY, target.value);
    // The object on screen may belong to a different virtual host, so go back to its list.
    if (place().names.length) location.hash = `#/${name}`;
    else go({ page: '' });
  };
  return element(
    'select',
    { 'aria-label': 'Show virtual host', onchange: select },
    options([['', 'All virtual hosts'], ...vhosts.map((known) => known.name)], vhost ?? ''),
  );
}

function focusSearch(event) {
  const search = document.getElementById('search');
  if (event.key !== '/' || !search || event.target.matches('input, textarea, select')) return;
  event.preventDefault();
  search.focus();
}

async function start() {
  // Another tab has logged in or out.
  addEventListener('storage', ({ key }) => key === SESSION_KEY && location.reload());
  await logIn();
  addEventListener('hashchange', () => {
    scrollTo(0, 0);
    refresh();
  });
  document.addEventListener('visibilitychange', refresh);
  document.addEventListener('changed', refresh);
  addEventListener('keydown', focusSearch);
  refresh();
}

if (isExact) start();
else
  show(
    element(
      'main',
      {},
      empty('This browser cannot handle large numbers accurately. Update it to use the management UI.'),
    ),
  );
