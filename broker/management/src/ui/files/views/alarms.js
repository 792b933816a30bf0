// Resource alarms, with the queues and clients that use the resource.

import { get } from '../api.js';
import { element } from '../elements.js';
import { bytes } from '../format.js';
import { marker, objectLink } from '../layout.js';
import { connectionLink } from './clients.js';
import { loadQueues } from './queues.js';

/** Number of top queues and clients to list for an alarm. */
const SHOWN = 3;

/** Returns the `resource` and `node` of each alarm that is blocking publishers. Works without the `monitoring` tag. */
export async function loadActiveAlarms(signal) {
  try {
    await get('health/checks/alarms', {}, signal);
    return [];
  } catch (error) {
    // Check the body rather than the status, which a proxy could also return.
    if (error.body?.alarms) return error.body.alarms;
    throw error;
  }
}

/**
 * Loads usage levels and likely causes for the `active` alarms. `nodes` lists the leader first, and is empty if the
 * user lacks the `monitoring` tag.
 */
export function loadAlarms(active, nodes, signal) {
  if (!nodes.length) return [];
  return Promise.all(
    active.map(async ({ resource, node }) => {
      const alarm = resource === 'memory' ? memoryAlarm(nodes[0]) : diskAlarm(node, nodes);
      const [queues, clients] = await Promise.all([
        loadQueues({ sort: alarm.field, page_size: SHOWN, columns: `name,vhost,${alarm.field}` }, signal),
        get(
          'connections',
          {
            sort: 'recv_oct',
            sort_reverse: true,
            page: 1,
            page_size: SHOWN,
            columns: 'name,user_provided_name,peer_host,peer_port,recv_oct',
          },
          signal,
        ),
      ]);
      return { ...alarm, queues: queues.items, clients: clients.items };
    }),
  );
}

function memoryAlarm({ mem_used: used, mem_limit: limit }) {
  return {
    title: 'Publishers are blocked because memory is low',
    level: `The broker is using ${bytes(used)}. The alarm triggers at ${bytes(limit)} and clears 10% below that.`,
    remedy: 'Add consumers, purge a queue, or raise the memory limit.',
    field: 'memory',
  };
}

/** Describes a disk alarm on node `name`, which is either the leader or a follower needed for the quorum. */
function diskAlarm(name, nodes) {
  const { disk_free: free, disk_free_limit: limit } = nodes.find((node) => node.name === name) ?? {};
  const level = limit
    ? `${bytes(free)} is free on ${name}. The alarm triggers below ${bytes(limit)} and clears 25% above that.`
    : '';
  const note =
    name === nodes[0].name
      ? ''
      : ` Publisher confirms depend on follower ${name}, which also needs disk space to catch up.`;
  return {
    title: 'Publishers are blocked because disk space is low',
    level: level + note,
    remedy: 'Add consumers, purge a queue, delete other files, or expand the volume.',
    field: 'message_bytes',
  };
}

export function alarmList(alarms) {
  return alarms.map(({ title, level, remedy, field, queues, clients }) =>
    element(
      'section',
      { class: 'alarm', role: 'alert' },
      element('h2', {}, marker('critical'), title),
      element('p', {}, `${level} Consumers keep running. ${remedy}`),
      element(
        'div',
        { class: 'causes' },
        causes(
          field === 'memory' ? 'Queues using the most memory' : 'Largest queues',
          queues.map((queue) => [objectLink('queue', queue), queue[field]]),
        ),
        causes(
          'Clients that sent the most data',
          clients.map((client) => [connectionLink(client), client.recv_oct]),
        ),
      ),
    ),
  );
}

function causes(title, items) {
  return element(
    'div',
    {},
    element('h3', {}, title),
    element(
      'ul',
      {},
      items.map(([link, size]) => element('li', {}, link, element('span', { class: 'number' }, bytes(size)))),
    ),
  );
}
