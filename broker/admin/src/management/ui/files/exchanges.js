// Exchanges, and the way from an exchange to its queues.

import { get, path, send } from './api.js';
import { ask, field, notify } from './dialog.js';
import { element } from './elements.js';
import { counted, rate } from './format.js';
import { pager, searchField, section, table, tiles } from './layout.js';

/** Bindings in a drawing. The rest is a number. */
const DRAWN = 60;

/** The vertical distance of two bindings in the drawing. */
const STEP = 44;

export const exchanges = {
  title: 'Exchanges',
  load: ({ query }, signal) => get('exchanges', { page: 1, page_size: 50, ...query }, signal),
  render: (page, { query, go }) => [
    element('div', { class: 'bar' }, element('h1', {}, 'Exchanges'), searchField(query, go)),
    table(['Exchange', 'Type', '#Published/s', '#Routed/s'], page.items.map((exchange) => [
      exchangeLink(exchange),
      exchange.type,
      rate(exchange.message_stats?.publish_in_details?.rate),
      rate(exchange.message_stats?.publish_out_details?.rate),
    ])),
    pager(page, query, go),
  ],
};

function exchangeLink({ vhost, name }) {
  return element('a', { class: 'name', href: `#/exchanges/${path(vhost, name || 'amq.default')}` },
    element('bdi', {}, name || 'Default exchange'),
    vhost !== '/' && element('span', { class: 'vhost' }, ' in ', element('bdi', {}, vhost)));
}

export const exchange = {
  title: 'Exchange',
  async load({ names: [vhost, name] }, signal) {
    const target = path('exchanges', vhost, name);
    const isDefault = name === 'amq.default';
    const [details, bindings] = await Promise.all([
      get(target, {}, signal),
      isDefault ? [] : get(`${target}/bindings/source`, {}, signal),
    ]);
    return { details, bindings, target, isDefault };
  },
  render: ({ details, bindings, target, isDefault }) => [
    element('div', { class: 'bar' },
      element('h1', {}, element('bdi', {}, details.name || 'Default exchange')),
      element('button', { type: 'button', onclick: () => publish(details, target) }, 'Publish'),
    ),
    tiles([
      ['Type', details.type],
      ['Published', rate(details.message_stats?.publish_in_details?.rate), '/s'],
      ['Routed', rate(details.message_stats?.publish_out_details?.rate), '/s'],
    ]),
    isDefault
      ? element('p', {}, 'The default exchange routes each message to the queue whose name is the routing key.')
      : section(counted(bindings.length, 'binding'), bindings.length
        ? drawing(details, bindings)
        : element('p', {}, 'No queue is bound to this exchange, so it drops each message.')),
  ],
};

/** Draws a line from the exchange to each queue or exchange that is bound to it. */
function drawing({ vhost, name }, bindings) {
  const drawn = bindings.slice(0, DRAWN);
  const height = drawn.length * STEP;
  const line = (index) => {
    const [from, to] = [height / 2, STEP * (index + 0.5)];
    return element('path', { d: `M0 ${from}C60 ${from} 40 ${to} 100 ${to}` });
  };
  return element('div', { class: 'drawing' },
    element('div', { class: 'node' }, element('bdi', {}, name)),
    element('svg', { viewBox: `0 0 100 ${height}`, height, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      drawn.map((_, index) => line(index))),
    element('ul', {}, drawn.map((binding) => element('li', {},
      element('code', {}, key(binding)),
      element('a', { class: 'node', href: `#/${binding.destination_type}s/${path(vhost, binding.destination)}` },
        element('bdi', {}, binding.destination)),
    ))),
    bindings.length > DRAWN && element('p', {}, `and ${counted(bindings.length - DRAWN, 'more binding')}`),
  );
}

function key({ routing_key: routingKey, arguments: given }) {
  return Object.keys(given).length ? JSON.stringify(given) : routingKey || '(any)';
}

function publish({ name }, target) {
  ask({
    title: `Publish to ${name || 'the default exchange'}`,
    fields: [
      field('Routing key', element('input', { name: 'routing_key', autofocus: true })),
      field('Payload', element('textarea', { name: 'payload', rows: 6, spellcheck: 'false' })),
    ],
    action: 'Publish',
    async run({ routing_key: routingKey, payload }) {
      const { routed } = await send('POST', `${target}/publish`, {
        routing_key: routingKey, payload, payload_encoding: 'string', properties: { delivery_mode: 2 },
      });
      if (!routed) throw new Error('No queue has a binding for this routing key, so the exchange dropped the message.');
      notify('The message is in at least one queue.');
    },
  });
}
