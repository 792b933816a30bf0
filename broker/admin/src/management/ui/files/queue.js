// One queue: its diagnosis, its consumers, its messages, and what can be done with it.

import { get, path } from './api.js';
import { connectionLink } from './connections.js';
import { notify } from './dialog.js';
import { element } from './elements.js';
import { bytes, count, counted, duration, rate } from './format.js';
import { pairs, section, table, tiles } from './layout.js';
import { TRUNCATED, messageList } from './messages.js';
import { queueActions } from './queue_actions.js';
import { marker } from './queues.js';
import { loadScaling, scaling } from './scaling.js';

/** Messages that one click reads. */
const PEEKED = 20;

/** The messages that the user has read, by queue. They stay until the user reads others. */
let peeked = { key: '', messages: null };

export const queue = {
  title: 'Queue',
  async load({ names: [vhost, name] }, signal) {
    const target = path('queues', vhost, name);
    const [details, bindings, scaled] = await Promise.all([
      get(target, {}, signal), get(`${target}/bindings`, {}, signal), loadScaling(signal),
    ]);
    if (peeked.key !== target || details.messages_ready === 0) peeked = { key: target, messages: null };
    return {
      details,
      target,
      bindings: bindings.filter(({ source }) => source),
      scaled: scaled.filter((consumer) => consumer.vhost === vhost && consumer.queue === name),
    };
  },
  render: ({ details, target, bindings, scaled }, place) => [
    element('div', { class: 'bar' },
      element('h1', {}, element('bdi', {}, details.name)),
      queueActions({ details, target, bindings }, place),
    ),
    diagnosis(details.diagnosis),
    figures(details),
    consumers(details),
    scaling(scaled),
    messages(details, target, place.refresh),
    sources(bindings),
    settings(details),
  ],
};

function diagnosis({ severity, explanation, remedy }) {
  return element('div', { class: `diagnosis ${severity}` },
    marker(severity),
    element('p', {}, explanation, element('small', {}, remedy)));
}

function figures(details) {
  const stats = details.message_stats ?? {};
  const shown = [
    [details.type === 'stream' ? 'Messages' : 'Ready', count(details.messages_ready)],
    ['Unacknowledged', count(details.messages_unacknowledged)],
    ['Published', rate(stats.publish_details?.rate), '/s'],
    ['Delivered', rate(stats.deliver_get_details?.rate), '/s'],
    ['Acknowledged', rate(stats.ack_details?.rate), '/s'],
    ['Size', bytes(details.message_bytes)],
  ];
  if (details.messages_dlx) shown.splice(2, 0, ['Waiting dead letters', count(details.messages_dlx)]);
  if (details.messages_delayed) shown.splice(2, 0, ['In a retry delay', count(details.messages_delayed)]);
  const age = details.oldest_message_age_seconds;
  if (typeof age === 'number') shown.push(['Oldest message', duration(age)]);
  return tiles(shown);
}

function consumers({ type, consumer_details: all = [] }) {
  if (!all.length) return null;
  const isStream = type === 'stream';
  const heads = ['Client', 'Consumer tag', 'Status', '#Holds', ...(isStream ? ['#Behind'] : [])];
  return section(counted(all.length, 'consumer'), table(heads, all.map((consumer) => [
    connectionLink({ ...consumer.channel_details, name: consumer.channel_details.connection_name }),
    element('code', {}, consumer.consumer_tag),
    STATUS[consumer.activity_status] ?? consumer.activity_status,
    `${count(consumer.messages_unacknowledged)}${consumer.prefetch_count ? ` of ${count(consumer.prefetch_count)}` : ''}`,
    ...(isStream ? [count(consumer.stream_lag)] : []),
  ])));
}

const STATUS = {
  up: 'Waits for messages',
  blocked: 'At its limit',
  single_active: 'The active consumer',
  waiting: 'Stands by',
};

function messages({ messages_ready: ready }, target, refresh) {
  const read = (skip) => get(`warren/${target}/messages`, { skip, count: PEEKED, truncate: TRUNCATED }).then((messages) => {
    peeked.messages = messages;
    refresh();
  }, (error) => notify(error.message));
  const button = (label, skip, disabled = false) => element('button', {
    type: 'button', disabled, onclick: () => read(skip),
  }, label);
  const { messages: shown } = peeked;
  if (!shown?.length) {
    return section('Messages', element('div', { class: 'bar' },
      element('p', {}, 'Reading messages here does not take them from consumers or change their order.'),
      button('Read messages', 0, ready === 0)));
  }
  const [first, last] = [shown[0].place, shown.at(-1).place];
  return section('Messages',
    element('div', { class: 'bar' },
      element('p', {}, `Messages ${count(first + 1)} to ${count(last + 1)} in the order of delivery`),
      button('Read again', first),
      button('Previous', Math.max(0, first - PEEKED), first === 0),
      button('Next', last + 1, shown.length < PEEKED)),
    messageList(shown));
}

function sources(bindings) {
  if (!bindings.length) return null;
  return section('Bindings', table(['From exchange', 'Routing key', 'Arguments'], bindings.map((binding) => [
    element('a', { href: `#/exchanges/${path(binding.vhost, binding.source)}` }, element('bdi', {}, binding.source)),
    element('code', {}, binding.routing_key),
    element('code', {}, Object.keys(binding.arguments).length ? JSON.stringify(binding.arguments) : ''),
  ])));
}

function settings(details) {
  return section('Settings', pairs({
    Type: details.type,
    'Virtual host': details.vhost,
    Durable: details.durable ? 'yes' : 'no',
    Policy: details.policy,
    ...details.effective_policy_definition,
    ...details.arguments,
    'x-queue-type': undefined,
  }));
}
