// Resource alarms, with the queues and clients that use the resource.

import { get } from '../api.js';
import { element } from '../elements.js';
import { bytes } from '../format.js';
import { marker, objectLink } from '../layout.js';
import { connectionLink } from './clients.js';
import { loadQueues } from './queues.js';

/** Queues and clients in the explanation of an alarm. */
const SHOWN = 3;

/** Returns whether the broker has a resource alarm. This needs no tag `monitoring`. */
export async function loadHasAlarm(signal) {
  try {
    await get('health/checks/alarms', {}, signal);
    return false;
  } catch (error) {
    // A proxy can answer with the same status.
    if (error.body?.alarms) return true;
    throw error;
  }
}

/** Loads the alarms of the leader with their causes. `nodes`: the leader first. */
export function loadAlarms(nodes, signal) {
  const [node] = nodes;
  // The disks of followers can also cause the alarm of the leader.
  const fullest = nodes.find(({ disk_free: free, disk_free_limit: limit }) => free < limit) ?? node;
  const active = [
    node?.mem_alarm && {
      title: 'Publishers are blocked, because memory is low',
      level: `The broker uses ${bytes(node.mem_used)}. It blocks publishers above ${bytes(node.mem_limit)}.`,
      field: 'memory',
    },
    node?.disk_free_alarm && {
      title: 'Publishers are blocked, because disk space is low',
      level: `${bytes(fullest.disk_free)} are free on ${fullest.name}. The broker blocks publishers below ${bytes(fullest.disk_free_limit)}.`,
      field: 'message_bytes',
    },
  ];
  return Promise.all(
    active.filter(Boolean).map(async (alarm) => {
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

export function alarmList(alarms) {
  return alarms.map(({ title, level, field, queues, clients }) =>
    element(
      'section',
      { class: 'alarm', role: 'alert' },
      element('h2', {}, marker('critical'), title),
      element('p', {}, `${level} Consumers continue. Add consumers or purge a queue to end the alarm.`),
      element(
        'div',
        { class: 'causes' },
        causes(
          field === 'memory' ? 'Queues with the most memory' : 'Largest queues',
          queues.map((queue) => [objectLink('queue', queue), queue[field]]),
        ),
        causes(
          'Clients that sent most',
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
