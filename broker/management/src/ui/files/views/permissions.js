// Lists and edits permissions for a user or a virtual host. A `subject` has either a `user` or a `vhost`.

import { find, get, path, requireUnchanged, send } from '../api.js';
import { loadOwners } from '../declared.js';
import { ask, requireConsent } from '../dialog.js';
import { element } from '../elements.js';
import { objectField, textField, vhostField } from '../fields.js';
import { actions, button, dangerButton, exactText, hint, link, section, table, valueText } from '../layout.js';

const PERMISSIONS = {
  title: 'Permissions',
  collection: 'permissions',
  patterns: [
    ['Configure', 'configure', 'Queues and exchanges that the user may declare and delete.'],
    ['Write', 'write', 'Exchanges that the user may publish to, and allowed binding destinations.'],
    ['Read', 'read', 'Queues that the user may consume from and purge, and allowed binding sources.'],
  ],
  emptyPattern: 'permits nothing',
  none: 'None. A user needs permissions to connect to a virtual host.',
  removal:
    'The user will no longer be able to connect, publish or subscribe. Existing consumers keep running until you close them on the Connections page.',
};

const TOPIC_PERMISSIONS = {
  title: 'Topic permissions',
  collection: 'topic-permissions',
  hasExchange: true,
  patterns: [
    ['Write', 'write', 'Routing keys the user may publish with.'],
    ['Read', 'read', 'Routing keys the user may bind with.'],
  ],
  emptyPattern: 'permits only the empty routing key',
  none: 'None, so all routing keys are permitted.',
  removal: 'The user will be able to use any routing key with this exchange.',
};

export async function loadPermissions(subject, signal) {
  const target = subject.user ? path('users', subject.user) : path('vhosts', subject.vhost);
  const [plain, topic, ownerOf] = await Promise.all([
    get(`${target}/permissions`, {}, signal),
    get(`${target}/topic-permissions`, {}, signal),
    loadOwners('user', undefined, signal),
  ]);
  // The operator declares permissions as part of the user, so they share the user's owner.
  const withOwner = (entry) => ({ ...entry, owner: ownerOf({ name: entry.user }) });
  return { subject: withOwner(subject), plain: plain.map(withOwner), topic: topic.map(withOwner) };
}

export function permissionSections({ subject, plain, topic }, place) {
  return [
    permissionSection(PERMISSIONS, subject, plain, place),
    permissionSection(TOPIC_PERMISSIONS, subject, topic, place),
  ];
}

function permissionSection(kind, subject, entries, place) {
  const columns = kind.hasExchange ? [['Exchange', 'exchange'], ...kind.patterns] : kind.patterns;
  const heads = [subject.user ? 'Virtual host' : 'User', ...columns.map(([label]) => label), 'Actions'];
  const rows = entries.map((entry) => [
    subject.user
      ? link(['vhosts', entry.vhost], exactText(entry.vhost))
      : link(['users', entry.user], exactText(entry.user)),
    ...columns.map(([, name]) => element('code', {}, valueText(entry[name]))),
    actions(
      button('Edit', () => set(kind, entry, place)),
      dangerButton('Clear', () => clear(kind, entry)),
    ),
  ]);
  return section(
    [kind.title, button(`Set ${kind.title.toLowerCase()}`, () => set(kind, subject, place))],
    rows.length ? table(heads, rows) : hint(kind.none),
  );
}

function describe(kind, { user, exchange }) {
  return [kind.title.toLowerCase(), user && `for ${user}`, exchange && `on ${exchange}`].filter(Boolean).join(' ');
}

/** Opens the dialog to set permissions. `known` is an existing entry or a subject, and the dialog asks for the rest. */
function set(kind, known, place) {
  ask({
    title: `Set ${describe(kind, known)}`,
    vhost: known.vhost,
    owner: known.owner,
    consequence: `These regular expressions replace any existing ones. .* permits everything, and an empty pattern ${kind.emptyPattern}. Existing consumers keep running.`,
    fields: [
      !known.user && objectField('User', 'user', { kind: 'user' }),
      !known.vhost && vhostField(place),
      kind.hasExchange &&
        !known.exchange &&
        textField('Exchange', 'exchange', {
          required: true,
          value: 'amq.topic',
          help: 'Only topic exchanges check these permissions.',
        }),
      kind.patterns.map(([label, name, help]) => textField(label, name, { value: known[name] ?? '.*', help })),
    ],
    action: 'Save',
    async run(values, form) {
      const { vhost, user, exchange, configure, write, read } = { ...known, ...values };
      const target = path(kind.collection, vhost, user);
      // The API returns the topic permissions for all exchanges in one list.
      const current = [await find(target)].flat().find((entry) => entry?.exchange === exchange);
      const fields = kind.patterns.map(([, name]) => name);
      if ('write' in known) {
        requireUnchanged(current, known, fields);
      } else if (current && fields.some((name) => current[name] !== values[name])) {
        const present = fields.map((name) => `${name} “${current[name]}”`).join(', ');
        requireConsent(form, `This replaces the ${describe(kind, current)} in ${vhost}: ${present}.`);
      }
      await send('PUT', target, { exchange, configure, write, read });
      return 'Permissions saved.';
    },
  });
}

function clear(kind, entry) {
  const { vhost, user, exchange, owner } = entry;
  ask({
    title: `Clear the ${describe(kind, entry)}?`,
    vhost,
    owner,
    consequence: kind.removal,
    action: 'Clear',
    isDangerous: true,
    async run() {
      // Without an exchange in the path, the API clears the topic permissions for all exchanges.
      await send('DELETE', path(kind.collection, vhost, user, exchange === '' ? 'amq.default' : exchange));
      return 'Permissions cleared.';
    },
  });
}
