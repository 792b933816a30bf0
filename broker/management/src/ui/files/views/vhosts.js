// Virtual hosts with their permissions and limits.

import { ApiError, create, get, getUnchanged, path, send } from '../api.js';
import { loadOwners, ownerNote, ownerTag } from '../declared.js';
import { ask } from '../dialog.js';
import { nameField, selectField, splitList, textArea, textField } from '../fields.js';
import { count, counted, rate } from '../format.js';
import {
  actionBar,
  button,
  dangerButton,
  exactText,
  heading,
  link,
  marked,
  noneFound,
  open,
  pageQuery,
  pager,
  pairs,
  searchField,
  table,
} from '../layout.js';
import { limitSection } from './limits.js';
import { loadPermissions, permissionSections } from './permissions.js';
import { problemList, vhostProblems } from './problems.js';
import { confirmLateMessages } from './queue_actions.js';
import { QUEUE_TYPES } from './queues.js';

export const vhosts = {
  title: 'Virtual hosts',
  load: ({ query }, signal) =>
    Promise.all([get('vhosts', pageQuery(query), signal), loadOwners('vhost', undefined, signal)]),
  render: ([page, ownerOf], place) => [
    heading(
      'Virtual hosts',
      searchField(place),
      place.user.has('administrator') && button('Add a virtual host', add, { class: 'primary' }),
    ),
    page.items.length
      ? table(
          ['Virtual host', 'Description', '#Ready', '#Unacknowledged', '#Published/s'],
          page.items.map((item) => [
            [link(['vhosts', item.name], exactText(item.name)), ownerTag(ownerOf(item)), problemCount(item)],
            item.description,
            count(item.messages_ready),
            count(item.messages_unacknowledged),
            rate(item.message_stats?.publish_details?.rate),
          ]),
        )
      : noneFound('virtual hosts', { query: place.query }),
    pager(page, place),
  ],
};

export const vhost = {
  title: 'Virtual host',
  async load({ names: [name], user }, signal) {
    const [all, limits, ownerOf, permissions] = await Promise.all([
      // Fetch the whole list, because only administrators may get a single virtual host.
      get('vhosts', {}, signal),
      get(path('vhost-limits', name), {}, signal),
      loadOwners('vhost', name, signal),
      user.has('administrator') && loadPermissions({ vhost: name }, signal),
    ]);
    const details = all.find((known) => known.name === name);
    if (!details) throw new ApiError(404, 'not_found', 'Not Found');
    return { details: { ...details, owner: ownerOf(details) }, limits: limits[0]?.value ?? {}, permissions };
  },
  render: ({ details, limits, permissions }, place) => [
    heading(
      ['Virtual host ', exactText(details.name)],
      place.user.has('administrator') &&
        actionBar(
          [button('Edit', () => edit(details))],
          [
            button(details.protected_from_deletion ? 'Remove protection' : 'Protect', () => toggleProtection(details)),
            !details.protected_from_deletion && dangerButton('Delete virtual host', () => remove(details)),
          ],
        ),
    ),
    ownerNote(details.owner),
    problemList(vhostProblems(details)),
    pairs({
      Description: details.description || null,
      Tags: details.tags.join(', ') || null,
      Messages: count(details.messages),
      'Default queue type': details.default_queue_type,
      'Protected from deletion': details.protected_from_deletion,
    }),
    permissions && permissionSections(permissions, place),
    limitSection({ vhost: details.name, owner: details.owner }, limits, place),
  ],
};

function problemCount(item) {
  const { length } = vhostProblems(item);
  return length > 0 && marked('critical', counted(length, 'health issue'));
}

/** @param {Record<string, any>} [vhost] */
function settingFields({ description, tags = [], default_queue_type: type } = {}) {
  return [
    textArea('Description', 'description', { value: description, rows: 2 }),
    textField('Tags', 'tags', { value: tags.join(', '), help: 'Comma-separated.' }),
    selectField('Default queue type', 'type', [['', type ? `Unchanged (${type})` : 'Broker default'], ...QUEUE_TYPES]),
  ];
}

function readSettings({ description, tags, type }) {
  return { description, tags: splitList(tags), default_queue_type: type || undefined };
}

function add() {
  ask({
    title: 'Add a virtual host',
    consequence: 'A virtual host has its own queues, exchanges and permissions.',
    fields: [nameField(), settingFields()],
    action: 'Add',
    async run(values) {
      await create(path('vhosts', values.name), readSettings(values));
      open('vhosts', values.name);
    },
  });
}

function edit(details) {
  ask({
    title: `Edit the virtual host ${details.name}`,
    owner: details.owner,
    fields: settingFields(details),
    action: 'Save',
    async run(values) {
      await getUnchanged(path('vhosts', details.name), details, ['description', 'tags']);
      await send('PUT', path('vhosts', details.name), readSettings(values));
      return 'Virtual host saved.';
    },
  });
}

function toggleProtection({ name, protected_from_deletion: isProtected }) {
  ask({
    title: isProtected
      ? `Allow the virtual host ${name} to be deleted?`
      : `Protect the virtual host ${name} from deletion?`,
    consequence: 'Deletion protection does not cover individual queues and exchanges.',
    action: isProtected ? 'Remove protection' : 'Protect',
    run: () => send(isProtected ? 'DELETE' : 'POST', path('vhosts', name, 'deletion', 'protection')),
  });
}

function remove({ name, messages, owner }) {
  ask({
    title: `Delete the virtual host ${name}?`,
    owner,
    consequence: `This closes all connections to the virtual host and permanently deletes its queues, exchanges, policies and permissions. That includes ${counted(messages, 'message')}, plus any that have arrived since this count.`,
    fields: textField('Type the name to confirm', 'typed', { required: true }),
    action: 'Delete the virtual host',
    isDangerous: true,
    async run({ typed }, form) {
      if (typed !== name) throw new Error(`The name does not match. Type ${name} to confirm.`);
      await confirmLateMessages(form, path('vhosts', name), 'messages', messages);
      await send('DELETE', path('vhosts', name));
      open('vhosts');
      return `Deleted ${name}.`;
    },
  });
}
