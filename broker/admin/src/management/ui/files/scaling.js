// The consumers that the operator of Kubernetes scales.

import { get, path } from './api.js';
import { element } from './elements.js';
import { count } from './format.js';
import { section, table } from './layout.js';

export function loadScaling(signal) {
  return get('warren/scaling', {}, signal);
}

/** The numbers of pods, and the figures behind them. Nothing without such consumers. */
export function scaling(consumers) {
  if (!consumers.length) return null;
  return section('Scaled consumers', table(['Consumer', 'Queue', '#Pods', '#Messages per pod', 'Reason'], consumers.map((consumer) => [
    element('bdi', {}, consumer.target ?? consumer.name),
    element('a', { href: `#/queues/${path(consumer.vhost, consumer.queue)}` }, element('bdi', {}, consumer.queue)),
    pods(consumer),
    consumer.messages_per_second_and_pod && `${consumer.messages_per_second_and_pod}/s`,
    consumer.explanation ?? consumer.reason,
  ])));
}

function pods({ current_replicas: current, wanted_replicas: wanted }) {
  return current === wanted ? count(current) : `${count(current)}, soon ${count(wanted)}`;
}
