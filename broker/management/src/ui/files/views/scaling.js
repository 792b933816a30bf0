// Consumers autoscaled by the Kubernetes operator.

import { get } from '../api.js';
import { element } from '../elements.js';
import { count } from '../format.js';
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
        consumer.explanation ?? consumer.reason,
      ]),
    ),
  );
}

function pods({ current_replicas: current, wanted_replicas: wanted }) {
  return current === wanted ? count(current) : `${count(current)}, scaling to ${count(wanted)}`;
}
