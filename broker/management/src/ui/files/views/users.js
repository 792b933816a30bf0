// Users with their tags, permissions and limits.

import { create, get, getUnchanged, path, send } from '../api.js';
import { loadOwners, ownerNote, ownerTag } from '../declared.js';
import { ask } from '../dialog.js';
import { element } from '../elements.js';
import { checkbox, nameField, row, splitList, textField } from '../fields.js';
import {
  actionBar,
  button,
  dangerButton,
  exactText,
  heading,
  link,
  noneFound,
  open,
  pageQuery,
  pager,
  pairs,
  searchField,
  table,
} from '../layout.js';
import { END_OF_CONNECTION } from './connections.js';
import { limitSection } from './limits.js';
import { loadPermissions, permissionSections } from './permissions.js';

const TAGS = new Map([
  ['management', 'Can use this UI and the API in permitted virtual hosts.'],
  ['policymaker', 'Like management, and can set policies. With monitoring, can also manage shovels.'],
  ['monitoring', 'Like management, and can see all connections and nodes.'],
  ['administrator', 'Can manage all users and virtual hosts.'],
]);

export const users = {
  title: 'Users',
  needs: 'administrator',
  async load({ query }, signal) {
    const [page, permissions, ownerOf] = await Promise.all([
      get('users', { sort: 'name', columns: 'name,tags', ...pageQuery(query) }, signal),
      get('permissions', { columns: 'user,vhost' }, signal),
      loadOwners('user', undefined, signal),
    ]);
    return { page, ownerOf, permissions: Map.groupBy(permissions, (entry) => entry.user) };
  },
  render: ({ page, permissions, ownerOf }, place) => [
    heading('Users', searchField(place), button('Add a user', add, { class: 'primary' })),
    page.items.length
      ? table(
          ['User', 'Tags', 'Virtual hosts'],
          page.items.map((item) => [
            [link(['users', item.name], exactText(item.name)), ownerTag(ownerOf(item))],
            item.tags.join(', '),
            permissions
              .get(item.name)
              ?.map(({ vhost }) => vhost)
              .join(', ') ?? element('i', { class: 'hint' }, 'no permissions'),
          ]),
        )
      : noneFound('users', { query: place.query }),
    pager(page, place),
  ],
};

export const user = {
  title: 'User',
  needs: 'administrator',
  async load({ names: [name], user: self }, signal) {
    const [details, permissions] = await Promise.all([
      get(path('users', name), {}, signal),
      loadPermissions({ user: name }, signal),
    ]);
    return { details: { ...details, owner: permissions.subject.owner, isSelf: name === self.name }, permissions };
  },
  render: ({ details, permissions }, place) => [
    heading(
      ['User ', exactText(details.name)],
      actionBar(
        [button('Change password', () => changePassword(details)), button('Change tags', () => changeTags(details))],
        [dangerButton('Delete user', () => remove(details))],
      ),
    ),
    ownerNote(details.owner),
    pairs({ Tags: details.tags.join(', ') || 'none', 'Has a password': details.password_hash !== '' }),
    permissionSections(permissions, place),
    limitSection(permissions.subject, details.limits, place),
  ],
};

function passwordFields() {
  const secret = { type: 'password', autocomplete: 'new-password' };
  return [
    row(textField('Password', 'password', secret), textField('Repeat the password', 'repeated', secret)),
    checkbox('No password', 'hasNone', { help: 'For users who log in with a client certificate or a token.' }),
  ];
}

function readPassword({ password, repeated, hasNone }) {
  if (Boolean(hasNone) === Boolean(password)) throw new Error('Either enter a password, or check “No password”.');
  if (password !== repeated) throw new Error('The passwords do not match.');
  return hasNone ? { password_hash: '' } : { password };
}

function tagFields(tags) {
  return element(
    'fieldset',
    {},
    element('legend', {}, 'Tags (applications need none)'),
    [...TAGS].map(([tag, help]) => checkbox(tag, tag, { checked: tags.includes(tag), help })),
    textField('Other tags', 'others', {
      value: tags.filter((tag) => !TAGS.has(tag)).join(', '),
      help: 'Comma-separated.',
    }),
  );
}

function readTags(values) {
  return [...TAGS.keys()].filter((tag) => tag in values).concat(splitList(values.others));
}

function add() {
  ask({
    title: 'Add a user',
    fields: [nameField(), passwordFields(), tagFields([])],
    action: 'Add',
    async run(values) {
      await create(path('users', values.name), { ...readPassword(values), tags: readTags(values) });
      open('users', values.name);
      return 'User added. Next, set permissions.';
    },
  });
}

function changePassword({ name, owner, isSelf }) {
  ask({
    title: `Change the password for ${name}`,
    owner,
    consequence: `The current password stops working immediately.${isSelf ? ' You will have to log in again.' : ''}`,
    fields: passwordFields(),
    action: 'Save',
    async run(values) {
      // The API replaces the whole user, so refetch the tags in case they changed while the dialog was open.
      const { tags } = await get(path('users', name));
      await send('PUT', path('users', name), { ...readPassword(values), tags });
      return 'Password changed.';
    },
  });
}

function changeTags({ name, tags, owner, isSelf }) {
  ask({
    title: `Change the tags for ${name}`,
    owner,
    consequence: isSelf && 'This is your own account. If you remove the administrator tag, you cannot add it back.',
    fields: tagFields(tags),
    action: 'Save',
    async run(values) {
      // Resend the password hash, or the API would remove the password.
      const current = await getUnchanged(path('users', name), { tags }, ['tags']);
      const password = { password_hash: current.password_hash, hashing_algorithm: current.hashing_algorithm };
      // As long as the hash is unchanged, any `previous_password_seconds` keeps an ongoing password rotation alive.
      await send('PUT', path('users', name), { ...password, previous_password_seconds: 1, tags: readTags(values) });
      return 'Tags changed.';
    },
  });
}

function remove({ name, owner, isSelf }) {
  ask({
    title: `Delete the user ${name}?`,
    owner,
    consequence: `This removes the user’s permissions and closes their connections in all virtual hosts.${isSelf ? ' This is your own account.' : ''}`,
    sideEffects: [
      'The user’s shovels are deleted too, except those they added as an administrator.',
      ...END_OF_CONNECTION,
    ],
    action: 'Delete the user',
    isDangerous: true,
    async run() {
      await send('DELETE', path('users', name));
      open('users');
      return `Deleted ${name}.`;
    },
  });
}
