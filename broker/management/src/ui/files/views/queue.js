// The queue details page: diagnosis, consumers, messages and actions.

import { get, path } from '../api.js';
import { argumentList } from '../arguments.js';
import { historySection } from '../chart.js';
import { findDeadLetterRisk } from '../dead_letter_route.js';
import { loadOwners, ownerNote } from '../declared.js';
import { element } from '../elements.js';
import { bytes, count, counted, duration, rate } from '../format.js';
import { diagnosis, heading, hint, pairs, qualified, section, table, tiles, valueText } from '../layout.js';
import { inboundSection, loadInbound } from './bindings.js';
import { consumerSection } from './clients.js';
import { loadMessages, messageSection } from './messages.js';
import { queueActions } from './queue_actions.js';
import { loadScaling, scaling, scalingChart } from './scaling.js';

export const queue = {
  title: 'Queue',
  async load({ names: [vhost, name], query, go }, signal) {
    const end = { kind: 'queue', vhost, name };
    const target = path('queues', vhost, name);
    const [details, history, bindings, scaled, ownerOf, ownerOfBinding] = await Promise.all([
      get(target, {}, signal),
      get(`warren/${target}/history`, {}, signal),
      loadInbound(end, query, signal),
      loadScaling(vhost, signal),
      loadOwners('queue', vhost, signal, name),
      loadOwners('binding', vhost, signal, name),
    ]);
    const risk =
      details.type === 'stream'
        ? null
        : await findDeadLetterRisk(
            { vhost, policy: details.effective_policy_definition, queueArguments: details.arguments },
            signal,
          );
    return {
      end,
      details: { ...details, target, owner: ownerOf(end) },
      risk,
      history,
      bindings,
      scaled,
      ownerOfBinding,
      workbench: await loadMessages({ ...details, target }, { query, go }, signal),
    };
  },
  render({ end, details, risk, history, bindings, scaled, ownerOfBinding, workbench }, place) {
    const { isDeadLetterQueue } = workbench.list;
    const summary = [
      heading(qualified(end.name, end.vhost), queueActions(details, place)),
      ownerNote(details.owner),
      details.diagnosis && diagnosis(details.diagnosis),
      risk &&
        diagnosis({
          severity: 'warning',
          explanation: risk,
          remedy: 'Declare the exchange or queue, add a binding, or correct the name.',
        }),
    ];
    const activity = [
      statistics(details),
      busiestKeys(details),
      charts(
        history,
        scaled.filter((consumer) => consumer.queue === end.name),
        place,
      ),
      consumerSection(details, 'Client', place),
    ];
    return [
      // Parts come and go above the messages. Grouping them keeps the messages in place, and the focus with them.
      element('div', { class: 'contents' }, summary, !isDeadLetterQueue && activity),
      details.exclusive
        ? hint('This queue is exclusive. Only the connection that declared it can read, bind, purge or delete it.')
        : messageSection(workbench),
      isDeadLetterQueue && activity,
      !details.delayed_exchange && inboundSection(end, bindings, ownerOfBinding, place),
      settings(details),
    ];
  },
};

/** `scaled` lists the queue's autoscaled consumers. Until there is a chart to show them in, they get a table. */
function charts(history, scaled, place) {
  if (history.at.length) return historySection(history, place, scalingChart(scaled, history, place));
  return [hint('Charts appear a few seconds after this queue becomes active.'), scaling(scaled)];
}

function statistics(details) {
  const stats = details.message_stats ?? {};
  const age = details.oldest_message_age_seconds;
  return tiles([
    [details.type === 'stream' ? 'Messages' : 'Ready', count(details.messages_ready)],
    ['Unacknowledged', count(details.messages_unacknowledged)],
    details.messages_delayed && ['Awaiting retry', count(details.messages_delayed)],
    details.messages_dlx && ['Pending dead letters', count(details.messages_dlx)],
    ['Published', rate(stats.publish_details?.rate), '/s'],
    ['Delivered', rate(stats.deliver_get_details?.rate), '/s'],
    ['Acknowledged', rate(stats.ack_details?.rate), '/s'],
    ['Size', bytes(details.message_bytes)],
    typeof age === 'number' && ['Oldest message', duration(age)],
  ]);
}

function busiestKeys({ keys, limits }) {
  if (!keys?.busiest.length) return null;
  const limit = (name) => (limits?.[name] === undefined ? name : `${name}: ${limits[name]}`);
  return section(
    'Busiest keys',
    table(
      ['Key', 'Limited by', '#Ready', '#Unacknowledged'],
      keys.busiest.map(({ key, ready, unacked, limited_by: limitedBy }) => [
        key === null ? element('i', { class: 'hint' }, 'no key') : valueText(key),
        limitedBy ? limit(limitedBy) : '–',
        count(ready),
        count(unacked),
      ]),
    ),
    keys.count > keys.busiest.length && hint(`${counted(keys.count, 'key')} have messages.`),
  );
}

/** Lists arguments and policy values separately, because which one takes precedence depends on the key. */
function settings(details) {
  return section(
    'Settings',
    pairs({
      Type: details.type,
      State: details.state,
      Durable: details.durable,
      'Auto-delete': details.auto_delete,
      Exclusive: details.exclusive,
      Limits: argumentList(details.limits),
      Arguments: argumentList(details.arguments),
      Policy: details.policy,
      'Operator policy': details.operator_policy,
      'From policies': argumentList(details.effective_policy_definition),
    }),
  );
}
