// Detects dead-letter settings that route nowhere, such as a misspelt exchange. Like RabbitMQ, the broker accepts them.

import { find, get, path } from './api.js';

const EFFECT = 'Unroutable dead letters are dropped, or held if the dead-letter strategy is at-least-once.';

/**
 * Returns a warning if a queue's or policy's dead letters can't reach any queue, or null. `policy` is the policy
 * definition, and `queueArguments` take precedence over it. Binding keys are not checked.
 */
export async function findDeadLetterRisk({ vhost, policy = {}, queueArguments = {} }, signal) {
  const setting = (key) => queueArguments[`x-${key}`] ?? policy[key];
  const exchange = setting('dead-letter-exchange');
  if (!isAddressable(exchange)) return null;
  const gap = exchange
    ? await findGapAtExchange(vhost, exchange, signal)
    : await findGapAtQueue(vhost, setting('dead-letter-routing-key'), signal);
  return gap && `${gap} ${EFFECT}`;
}

/** A browser cannot request objects named "." or "..". */
function isAddressable(name) {
  return typeof name === 'string' && name !== '.' && name !== '..';
}

async function findGapAtExchange(vhost, name, signal) {
  const exchange = await find(path('exchanges', vhost, name), signal);
  if (!exchange) return `The dead-letter exchange “${name}” does not exist.`;
  const bindings = await get(path('warren', 'bindings', vhost), { source: name, page: 1, page_size: 1 }, signal);
  if (bindings.items.length || 'alternate-exchange' in exchange.arguments) return null;
  // We can't check the policy itself, because only policymakers may read its definition.
  const exception = exchange.policy
    ? ` Unless its policy ${exchange.policy} sets an alternate exchange, it routes nothing.`
    : '';
  return `The dead-letter exchange “${name}” has no bindings.${exception}`;
}

/** Checks the default exchange, which routes to the queue named by the routing key. */
async function findGapAtQueue(vhost, name, signal) {
  if (!name || !isAddressable(name) || (await find(path('queues', vhost, name), signal))) return null;
  return `The dead-letter queue “${name}” does not exist.`;
}
