// Exchanges with their bindings.

import { create, get, path, send } from '../api.js';
import { ALTERNATE_EXCHANGE, argumentList, argumentsField, readArguments } from '../arguments.js';
import { loadOwners, ownerNote, ownerTag } from '../declared.js';
import { ask } from '../dialog.js';
import { checkbox, nameField, row, selectField, vhostField } from '../fields.js';
import { counted, rate } from '../format.js';
import {
  actionBar,
  button,
  dangerButton,
  heading,
  hint,
  noneFound,
  objectLink,
  open,
  pageQuery,
  pager,
  pairs,
  qualified,
  searchField,
  section,
  table,
  tiles,
} from '../layout.js';
import { END_OF_BINDING, inboundSection, loadInbound, loadOutbound, outboundSection } from './bindings.js';
import { publish } from './publish.js';

const ARGUMENTS = [
  ALTERNATE_EXCHANGE,
  [
    'x-delayed-type',
    'String',
    'For x-delayed-message: the exchange type used for routing after the delay, such as direct.',
  ],
  ['hash-header', 'String', 'For x-consistent-hash: the header to hash instead of the routing key.'],
];

/** The broker's exchange types, cached because they never change. */
let types;

export const exchanges = {
  title: 'Exchanges',
  async load({ query, vhost }, signal) {
    types ??= (await get('overview', { columns: 'exchange_types' }, signal)).exchange_types.map(({ name }) => name);
    return Promise.all([
      get(path('exchanges', vhost), pageQuery(query), signal),
      loadOwners('exchange', vhost, signal),
    ]);
  },
  render: ([page, ownerOf], place) => [
    heading(
      'Exchanges',
      searchField(place),
      button('Add an exchange', () => add(place), { class: 'primary' }),
    ),
    page.items.length
      ? table(
          ['Exchange', 'Type', '#Published/s', '#Routed/s'],
          page.items.map((item) => [
            [objectLink('exchange', item), ownerTag(ownerOf(item))],
            item.type,
            rate(item.message_stats?.publish_in_details?.rate),
            rate(item.message_stats?.publish_out_details?.rate),
          ]),
        )
      : noneFound('exchanges', place),
    pager(page, place),
  ],
};

export const exchange = {
  title: 'Exchange',
  async load({ names: [vhost, name], query }, signal) {
    const end = { kind: 'exchange', vhost, name };
    const [details, outbound, inbound, ownerOf, ownerOfBinding] = await Promise.all([
      get(path('exchanges', vhost, name), {}, signal),
      loadOutbound(end, query, signal),
      loadInbound(end, query, signal),
      loadOwners('exchange', vhost, signal, name),
      loadOwners('binding', vhost, signal, name),
    ]);
    const policies = details.policy ? await get(path('policies', vhost), {}, signal) : [];
    const policy = policies.find((known) => known.name === details.policy);
    return { end, details, policy, outbound, inbound, owner: ownerOf(end), ownerOfBinding };
  },
  render: ({ end, details, policy, outbound, inbound, owner, ownerOfBinding }, place) => [
    heading(
      qualified(details.name || 'Default exchange', end.vhost),
      actionBar(
        [!details.internal && button('Publish', () => publish({ vhost: end.vhost, exchange: end.name }))],
        [
          !end.name.startsWith('amq.') &&
            dangerButton('Delete exchange', () => remove(details, outbound.total_count + inbound.total_count, owner)),
        ],
      ),
    ),
    ownerNote(owner),
    tiles([
      ['Type', details.type],
      ['Published', rate(details.message_stats?.publish_in_details?.rate), '/s'],
      ['Routed', rate(details.message_stats?.publish_out_details?.rate), '/s'],
    ]),
    details.name
      ? [outboundSection(end, outbound, ownerOfBinding, place), inboundSection(end, inbound, ownerOfBinding, place)]
      : hint('The default exchange routes each message to the queue whose name is the routing key.'),
    settings(details, policy),
  ],
};

function settings(details, policy) {
  const alternate = details.arguments['alternate-exchange'] ?? policy?.definition['alternate-exchange'];
  return section(
    'Settings',
    pairs({
      Durable: details.durable,
      'Auto-delete': details.auto_delete,
      Internal: details.internal,
      'Alternate exchange':
        typeof alternate === 'string' ? objectLink('exchange', { vhost: details.vhost, name: alternate }) : 'none',
      Arguments: argumentList(details.arguments),
      Policy: details.policy,
    }),
  );
}

function add(place) {
  ask({
    title: 'Add an exchange',
    fields: [
      nameField(),
      row(vhostField(place), selectField('Type', 'type', types, { value: 'direct' })),
      checkbox('Durable', 'durable', { checked: true, help: 'Survives a broker restart.' }),
      checkbox('Auto-delete', 'autoDelete', { help: 'Deleted when the last binding is removed.' }),
      checkbox('Internal', 'internal', { help: 'Clients cannot publish to it.' }),
      argumentsField('Arguments', ARGUMENTS),
    ],
    action: 'Add',
    async run({ vhost, name, type, durable, autoDelete, internal }, form) {
      await create(
        path('exchanges', vhost, name),
        {
          type,
          durable: Boolean(durable),
          auto_delete: Boolean(autoDelete),
          internal: Boolean(internal),
          arguments: readArguments(form),
        },
        { strict: true },
      );
      open('exchanges', vhost, name);
    },
  });
}

function remove({ vhost, name, type }, bindings, owner) {
  const delayed = type === 'x-delayed-message' ? ' and all delayed messages' : '';
  ask({
    title: `Delete the exchange ${name}?`,
    vhost,
    owner,
    consequence: `This also deletes ${counted(bindings, 'binding')}${delayed}. Clients that publish directly to this exchange will get an error.`,
    sideEffects: ['Messages routed here by other exchanges or by dead-lettering may be lost silently.', END_OF_BINDING],
    action: 'Delete the exchange',
    isDangerous: true,
    async run() {
      await send('DELETE', path('exchanges', vhost, name));
      open('exchanges');
      return `Deleted ${name}.`;
    },
  });
}
