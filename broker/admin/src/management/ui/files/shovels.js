// Shovels, and the migration from another broker.

import { get, path, send } from './api.js';
import { ask, field, notify } from './dialog.js';
import { element } from './elements.js';
import { count } from './format.js';
import { section, table } from './layout.js';

const NONE = 'No shovel moves messages. A shovel takes them from a queue or exchange to another one, also of another broker.';

const STATES = {
  running: 'Running',
  starting: 'Connecting',
};

export const shovels = {
  title: 'Shovels',
  async load({ user }, signal) {
    if (!user.isMonitor) return {};
    const [list, migration] = await Promise.all([get('shovels', {}, signal), get('warren/migration', {}, signal)]);
    return { list, migration };
  },
  render: ({ list, migration }, { refresh, user }) => [
    element('div', { class: 'bar' },
      element('h1', {}, 'Shovels'),
      list && user.isPolicymaker && element('button', { type: 'button', onclick: () => add(refresh) }, 'Add a shovel'),
    ),
    list ? shovelTable(list, user, refresh) : element('p', { class: 'empty' }, 'Only users with the tag monitoring see shovels.'),
    migration && migrationSection(migration),
  ],
};

function shovelTable(list, user, refresh) {
  if (list.length === 0) return element('p', { class: 'empty' }, NONE);
  return table(['Shovel', 'From', 'To', 'State', '#Moved', ''], list.map((shovel) => [
    element('span', { class: 'name' }, element('bdi', {}, shovel.name),
      shovel.vhost !== '/' && element('span', { class: 'vhost' }, ' in ', element('bdi', {}, shovel.vhost))),
    end(shovel.src_queue ?? shovel.src_exchange, shovel.src_uri),
    end(shovel.dest_queue ?? shovel.dest_exchange, shovel.dest_uri),
    STATES[shovel.state] ?? `${shovel.state === 'blocked' ? 'Blocked' : 'Stopped'}: ${shovel.reason}`,
    shovel.forwarded === undefined ? '' : count(shovel.forwarded),
    user.isPolicymaker && element('span', { class: 'actions' }, buttons(shovel, refresh)),
  ]));
}

/** A queue or an exchange, with the address of another broker. */
function end(name, uri) {
  const isHere = uri === undefined || /^amqps?:\/\/(\/|$)/.test(uri);
  return [element('bdi', {}, name ?? ''), !isHere && element('span', { class: 'vhost' }, ` at ${uri}`)];
}

function buttons({ vhost, name }, refresh) {
  const target = path('shovels', 'vhost', vhost, name);
  const remove = () => ask({
    title: `Delete the shovel ${name}?`,
    consequence: 'Messages that it has not moved stay where they are.',
    action: 'Delete the shovel',
    isDangerous: true,
    async run() {
      await send('DELETE', target);
      refresh();
    },
  });
  const restart = () => send('DELETE', `${target}/restart`).then(refresh, (error) => notify(error.message));
  return [
    element('button', { type: 'button', onclick: restart }, 'Restart'),
    element('button', { type: 'button', onclick: remove }, 'Delete'),
  ];
}

function add(refresh) {
  const text = (label, name, attributes) => field(label, element('input', { name, ...attributes }));
  const here = { value: 'amqp://' };
  ask({
    title: 'Add a shovel',
    consequence: 'amqp:// is this broker. Others need amqp://user:password@host/vhost.',
    fields: [
      text('Name', 'name', { required: true, autofocus: true }),
      text('From broker', 'src-uri', here),
      text('From queue', 'src-queue', { required: true }),
      text('To broker', 'dest-uri', here),
      text('To queue', 'dest-queue', { required: true }),
    ],
    action: 'Add',
    async run({ name, ...value }) {
      await send('PUT', path('parameters', 'shovel', '/', name), { value });
      refresh();
    },
  });
}

const SERVING = {
  source: 'The source serves the clients.',
  neither: 'Clients wait while the backlog moves.',
  destination: 'This broker serves the clients.',
};

function migrationSection({ source, step, serving, problem, complete, losses, warnings, queues }) {
  const open = queues.filter(({ messages, reason }) => messages > 0 || reason);
  return section('Migration',
    element('p', {}, `The step ${step} for ${source} is ${complete ? 'complete' : 'not complete'}. ${SERVING[serving]}`),
    problem && element('p', {}, problem),
    ...losses.map((loss) => element('p', {}, element('strong', {}, 'Messages are lost: '), loss)),
    warnings.length > 0 && element('ul', {}, ...warnings.map((warning) => element('li', {}, warning))),
    open.length > 0 && table(['Queue', 'State', '#Messages'], open.map((queue) => [
      element('bdi', {}, queue.name), queue.reason ?? queue.state, queue.messages === null ? 'unknown' : count(queue.messages),
    ])));
}
