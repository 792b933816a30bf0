// Consumers autoscaled by the Kubernetes operator.

import { get } from '../api.js';
import { chartFigure } from '../chart.js';
import { element } from '../elements.js';
import { count, counted } from '../format.js';
import { objectLink, section, table } from '../layout.js';

/** Loads the autoscaled consumers in one virtual host, or in all. */
export async function loadScaling(vhost, signal) {
  const consumers = await get('warren/scaling', {}, signal);
  return consumers.filter((consumer) => !vhost || consumer.vhost === vhost);
}

/** A table of pod counts and the figures behind them. Returns null if there are no autoscaled consumers. */
export function scaling(consumers) {
  if (!consumers.length) return null;
  return section(
    'Autoscaled consumers',
    table(
      ['Consumer', 'Queue', '#Pods', '#Messages per pod', 'Reason'],
      consumers.map((consumer) => [
        element('bdi', {}, consumer.target ?? consumer.name),
        objectLink('queue', { vhost: consumer.vhost, name: consumer.queue }),
        pods(consumer),
        consumer.messages_per_second_and_pod && `${consumer.messages_per_second_and_pod}/s`,
        reason(consumer),
      ]),
    ),
  );
}

/** Charts a queue's backlog and pods, with the reason for each consumer's pod count. Returns null if there are none. */
export function scalingChart(consumers, history, place) {
  if (!consumers.length || !history.pods) return null;
  const backlog = history.messages_ready.map((ready, index) => ready + history.messages_unacknowledged[index]);
  return chartFigure(
    {
      title: 'Backlog and workers',
      at: history.at,
      lines: [
        { label: 'Backlog', values: backlog, unit: 'messages', style: 'area' },
        { label: 'Worker pods', values: history.pods, unit: 'pods', style: 'steps' },
      ],
    },
    place,
    element('ul', { class: 'reasons' }, consumers.map(status)),
  );
}

function status(consumer) {
  const { current_replicas: current, wanted_replicas: wanted, messages_per_second_and_pod: throughput } = consumer;
  const change = current === wanted ? '' : `, scaling to ${count(wanted)}`;
  return element(
    'li',
    {},
    element('b', {}, element('bdi', {}, consumer.target ?? consumer.name), ` has ${counted(current, 'pod')}${change}.`),
    ` ${reason(consumer)}`,
    throughput && element('span', { class: 'hint' }, ` Each pod handles ${throughput} messages/s.`),
  );
}

function reason({ explanation, reason: name }) {
  if (!explanation) return name;
  // Capitalise the first word, unless it is a field name such as minReplicas.
  return explanation.replace(/^[a-z]+ /, (word) => word[0].toUpperCase() + word.slice(1)).replace(/\.?$/, '.');
}

function pods({ current_replicas: current, wanted_replicas: wanted }) {
  return current === wanted ? count(current) : `${count(current)}, scaling to ${count(wanted)}`;
}
