// The limits of a user or a virtual host.

import { path, send } from '../api.js';
import { ask } from '../dialog.js';
import { numberField } from '../fields.js';
import { button, section, table } from '../layout.js';

const CONNECTIONS = ['max-connections', 'The broker refuses further connections.'];

const USER_LIMITS = [CONNECTIONS, ['max-channels', 'The broker refuses further channels.']];

const VHOST_LIMITS = [
  CONNECTIONS,
  ['max-queues', 'The broker refuses further queues.'],
  ['max-stored-bytes', 'Publishes are nacked or blocked until consumers have made room.'],
  ['max-published-bytes-per-second', 'The broker slows publishers down.'],
];

/** `subject`: a `user` or a `vhost`, and its `owner`. `values`: the limits that are set, by name. */
export function limitSection(subject, values, place) {
  const limits = subject.user ? USER_LIMITS : VHOST_LIMITS;
  return section(
    'Limits',
    table(
      ['Limit', 'At the limit', '#Value', 'Actions'],
      limits.map(([name, effect]) => [
        name,
        effect,
        values[name]?.toLocaleString('en') ?? 'not set',
        place.user.has('administrator') &&
          button('Set', () => set(subject, name, values[name]), { 'aria-label': `Set ${name}` }),
      ]),
    ),
  );
}

function set({ user, vhost, owner }, name, current) {
  const target = user ? path('user-limits', user, name) : path('vhost-limits', vhost, name);
  ask({
    title: user ? `Set ${name} of ${user}` : `Set ${name}`,
    vhost,
    owner,
    fields: numberField('Limit', 'value', {
      value: current,
      max: Number.MAX_SAFE_INTEGER,
      help: 'An empty field removes the limit.',
    }),
    action: 'Save',
    async run({ value }) {
      if (value === '') return send('DELETE', target).then(() => 'The limit is removed.');
      return send('PUT', target, { value: Number(value) }).then(() => 'The limit is saved.');
    },
  });
}
