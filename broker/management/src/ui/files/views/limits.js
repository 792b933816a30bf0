// The limits of a user or a virtual host.

import { path, send } from '../api.js';
import { ask } from '../dialog.js';
import { numberField } from '../fields.js';
import { button, section, table } from '../layout.js';

const CONNECTIONS = ['max-connections', 'New connections are refused.'];

const USER_LIMITS = [CONNECTIONS, ['max-channels', 'New channels are refused.']];

const VHOST_LIMITS = [
  CONNECTIONS,
  ['max-queues', 'New queues cannot be declared.'],
  ['max-stored-bytes', 'Publishes are nacked or blocked until consumers free up space.'],
  ['max-published-bytes-per-second', 'Publishers are throttled.'],
];

/** `subject` has either a `user` or a `vhost`, plus its `owner`. `values` maps limit names to their current values. */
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
    title: user ? `Set ${name} for ${user}` : `Set ${name}`,
    vhost,
    owner,
    fields: numberField('Limit', 'value', {
      value: current,
      max: Number.MAX_SAFE_INTEGER,
      help: 'Leave empty to remove the limit.',
    }),
    action: 'Save',
    async run({ value }) {
      if (value === '') return send('DELETE', target).then(() => 'Limit removed.');
      return send('PUT', target, { value: Number(value) }).then(() => 'Limit saved.');
    },
  });
}
