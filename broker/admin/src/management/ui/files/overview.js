// The overview: what needs attention, and the rates of the node.

import { alarmList, loadAlarms } from './alarms.js';
import { get } from './api.js';
import { chart, countChart } from './chart.js';
import { element } from './elements.js';
import { bytes, count, counted, rate } from './format.js';
import { tiles } from './layout.js';
import { loadQueues, noQueues, queueTable } from './queues.js';
import { loadScaling, scaling } from './scaling.js';

/** Queues on this view. */
const SHOWN = 6;

/** Samples in the charts: an hour. */
const SAMPLES = 720;

/** Samples by name, oldest first. Each refresh adds the new ones. */
let history = { at: [] };

export const overview = {
  title: 'Overview',
  async load({ user }, signal) {
    const [totals, queues, scaled, nodes] = await Promise.all([
      get('overview', {}, signal),
      loadQueues({ page_size: SHOWN }, signal),
      loadScaling(signal),
      user.isMonitor ? get('nodes', {}, signal) : [],
      user.isMonitor && readHistory(signal),
    ]);
    return { totals, queues, scaled, node: nodes[0], alarms: await loadAlarms(nodes[0], signal) };
  },
  render: ({ totals, queues, scaled, node, alarms }) => [
    alarmList(alarms),
    element('h1', { class: 'verdict' }, verdict(queues)),
    queues.items.length
      ? element('div', { class: 'first' },
        queueTable(queues.items),
        queues.total_count > SHOWN && element('a', { href: '#/queues' }, `All ${counted(queues.total_count, 'queue')}`))
      : element('p', { class: 'empty' }, noQueues()),
    figures(totals, node),
    scaling(scaled),
    charts(),
  ],
};

async function readHistory(signal) {
  const { interval_ms: _, ...more } = await get('warren/history', { since: history.at.at(-1) }, signal);
  const joined = Object.entries(more).map(([name, values]) => [name, [...(history[name] ?? []), ...values].slice(-SAMPLES)]);
  history = Object.fromEntries(joined);
}

function charts() {
  const { at, publish, ack, messages_ready: ready, messages_unacknowledged: unacknowledged } = history;
  if (!at.length) return null;
  return element('div', { class: 'charts' },
    chart({ title: 'Messages per second', at, lines: [['Published', publish], ['Acknowledged', ack]] }),
    countChart({ title: 'Messages in queues', at, lines: [['Ready', ready], ['Unacknowledged', unacknowledged]] }),
  );
}

function verdict({ severities, total_count: total }) {
  const urgent = severities.critical + severities.warning;
  if (urgent > 0) return `${counted(urgent, 'queue')} ${urgent === 1 ? 'needs' : 'need'} attention`;
  return total === 0 ? 'Ready for the first queue' : 'No queue needs attention';
}

function figures({ message_stats: stats, queue_totals: depth, object_totals: objects }, node) {
  return tiles([
    ['Published', rate(stats.publish_details?.rate), '/s'],
    ['Delivered', rate(stats.deliver_get_details?.rate), '/s'],
    ['Acknowledged', rate(stats.ack_details?.rate), '/s'],
    history.commit_ms?.at(-1) > 0 && ['Commit latency', history.commit_ms.at(-1).toFixed(1), ' ms'],
    ['Ready', count(depth.messages_ready)],
    ['Unacknowledged', count(depth.messages_unacknowledged)],
    ['Connections', count(objects.connections)],
    node && ['Memory', bytes(node.mem_used), ` of ${bytes(node.mem_limit)}`],
    node && ['Disk free', bytes(node.disk_free)],
  ]);
}
