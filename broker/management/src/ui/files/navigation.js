// Routing and navigation links.

import { element } from './elements.js';
import { backup } from './views/backup.js';
import { channel, channels } from './views/channels.js';
import { connection, connections } from './views/connections.js';
import { deadLetters } from './views/dead_letters.js';
import { definitions } from './views/definitions.js';
import { exchange, exchanges } from './views/exchanges.js';
import { migration } from './views/migration.js';
import { nodes } from './views/nodes.js';
import { overview } from './views/overview.js';
import { policies } from './views/policies.js';
import { queue } from './views/queue.js';
import { queues } from './views/queues.js';
import { shovels } from './views/shovels.js';
import { user, users } from './views/users.js';
import { vhost, vhosts } from './views/vhosts.js';

/**
 * @typedef {object} View A page of the UI. See `place` in main.js for that argument.
 * @property {string} title
 * @property {string} [needs] The user tag that the view requires.
 * @property {(place: any, signal: AbortSignal) => any} load Fetches the view's data.
 * @property {(data: any, place: any) => any} render Builds the view's elements.
 */

/**
 * `name` is the first path segment. `one` is the detail view, used when `segments` more segments follow.
 *
 * @type {{ name: string, list: View, one?: View, segments?: number, group?: string }[]}
 */
const ROUTES = [
  { name: '', list: overview },
  { name: 'queues', list: queues, one: queue, segments: 2 },
  { name: 'dead-letters', list: deadLetters },
  { name: 'exchanges', list: exchanges, one: exchange, segments: 2 },
  { name: 'connections', list: connections, one: connection, segments: 1 },
  { name: 'channels', list: channels, one: channel, segments: 1 },
  { name: 'shovels', list: shovels },
  { name: 'vhosts', list: vhosts, one: vhost, segments: 1, group: 'Admin' },
  { name: 'users', list: users, one: user, segments: 1, group: 'Admin' },
  { name: 'policies', list: policies, group: 'Admin' },
  { name: 'definitions', list: definitions, group: 'Admin' },
  { name: 'nodes', list: nodes, group: 'Cluster' },
  { name: 'backup', list: backup, group: 'Cluster' },
  { name: 'migration', list: migration, group: 'Cluster' },
];

function routeOf(place) {
  return ROUTES.find(({ name }) => name === place.name) ?? ROUTES[0];
}

export function viewOf(place) {
  const { list, one, segments } = routeOf(place);
  return one && place.names.length === segments ? one : list;
}

export function mayOpen(view, place) {
  return !view.needs || place.user.has(view.needs);
}

/** The main navigation, with one link per view or group of views. */
export function mainLinks(place) {
  const permitted = ROUTES.filter(({ list }) => mayOpen(list, place));
  const groups = Map.groupBy(permitted, ({ group, list }) => group ?? list.title);
  return element(
    'nav',
    { 'aria-label': 'Main' },
    [...groups].map(([label, routes]) => link(routes[0], label, routes.includes(routeOf(place)))),
  );
}

/** The secondary navigation within the current view's group. */
export function groupLinks(place) {
  const current = routeOf(place);
  if (!current.group) return null;
  const routes = ROUTES.filter(({ group, list }) => group === current.group && mayOpen(list, place));
  return element(
    'nav',
    { class: 'group', 'aria-label': current.group },
    routes.map((route) => link(route, route.list.title, route === current)),
  );
}

function link({ name }, label, isCurrent) {
  return element('a', { href: `#/${name}`, 'aria-current': isCurrent && 'page' }, label);
}
