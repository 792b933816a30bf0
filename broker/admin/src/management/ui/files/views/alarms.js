// Resource alarms, with the queues and clients that use the resource.

import { get } from '../api.js';
import { element } from '../elements.js';
import { bytes } from '../format.js';
import { marker, objectLink } from '../layout.js';
import { connectionLink } from './clients.js';
import { loadQueues } from './queues.js';

/** Queues and clients in the explanation of an alarm. */
const SHOWN = 3;

/** Loads who causes the alarms of a node. Returns an empty list without an alarm. */
export function loadAlarms(node, signal) {
  const active = [
    node?.mem_alarm && {
      title: 'Publishers are blocked, because memory is low',
      level: `The broker uses ${bytes(node.mem_used)}. It blocks publishers above ${bytes(node.mem_limit)}.`,
      field: 'memory',
    },
    node?.disk_free_alarm && {
      title: 'Publishers are blocked, because disk space is low',
      level: `${bytes(node.disk_free)} are free. The broker blocks publishers below ${bytes(node.disk_free_limit)}.`,
      field: 'message_bytes',
    },
  ];
  return Promise.all(active.filter(Boolean).map(async (alarm) => {
    const [queues, clients] = await Promise.all([
      loadQueues({ sort: alarm.field, page_size: SHOWN, columns: `name,vhost,${alarm.field}` }, signal),
      get('connections', {
        sort: 'recv_oct', sort_reverse: true, page: 1, page_size: SHOWN, columns: 'name,user_provided_name,peer_host,peer_port,recv_oct',
      }, signal),
    ]);
    return { ...alarm, queues: queues.items, clients: clients.items };
  }));
}

export function alarmList(alarms) {
  return alarms.map(({ title, level, field, queues, clients }) => element('section', { class: 'alarm', role: 'alert' },
    element('h2', {}, marker('critical'), title),
    element('p', {}, `${level} Consumers continue. Add consumers or purge a queue to end the alarm.`),
    element('div', { class: 'causes' },
      causes('Largest queues', queues.map((queue) => [objectLink('queue', queue), queue[field]])),
      causes('Clients that sent most', clients.map((client) => [connectionLink(client), client.recv_oct])),
    ),
  ));
}

function causes(title, items) {
  return element('div', {}, element('h3', {}, title),
    element('ul', {}, items.map(([link, size]) => element('li', {}, link, element('span', { class: 'number' }, bytes(size))))));
}
