// The overview page: anything that needs attention, and the node's message rates.

import { get } from '../api.js';
import { historySection } from '../chart.js';
import { element } from '../elements.js';
import { bytes, count, counted, rate } from '../format.js';
import { actions, hint, qualified, section, tiles } from '../layout.js';
import { alarmList, loadAlarms } from './alarms.js';
import { loadNodeProblems, problemList, vhostProblems } from './problems.js';
import { addQueueButton, loadQueues, queueTable } from './queues.js';
import { loadScaling, scaling } from './scaling.js';

/** Number of queues to list. */
const SHOWN = 6;

/** Number of samples in the charts, covering one hour. */
const SAMPLES = 720;

/**
 * Chart samples by series name, oldest first. Each refresh appends the new ones.
 *
 * @type {Record<string, any[]>}
 */
let history = { at: [] };

export const overview = {
  title: 'Overview',
  async load({ user, vhost, vhosts, alarms }, signal) {
    const isMonitor = user.has('monitoring');
    const [totals, queues, scaled, nodeProblems, nodes] = await Promise.all([
      get('overview', {}, signal),
      loadQueues({ vhost, page_size: SHOWN }, signal),
      loadScaling(vhost, signal),
      isMonitor ? loadNodeProblems(signal) : [],
      isMonitor ? get('nodes', {}, signal) : [],
      isMonitor && readHistory(signal),
    ]);
    const shownVhosts = vhosts.filter(({ name }) => !vhost || name === vhost);
    const problems = [...nodeProblems, ...shownVhosts.flatMap(vhostProblems)];
    return { totals, queues, scaled, problems, node: nodes[0], alarms: await loadAlarms(alarms, nodes, signal) };
  },
  render: ({ totals, queues, scaled, problems, node, alarms }, place) => [
    alarmList(alarms),
    problemList(problems),
    element('h1', { class: 'verdict' }, qualified(verdict(queues, place), place.vhost)),
    queues.items.length
      ? element(
          'div',
          { class: 'first' },
          queueTable(queues.items),
          queues.total_count > SHOWN &&
            element('a', { href: '#/queues' }, `All ${counted(queues.total_count, 'queue')}`),
        )
      : place.vhosts.length > 0 && actions(addQueueButton(place)),
    scaling(scaled),
    section(node ? 'Broker totals' : 'Totals for your virtual hosts', statistics(totals, node)),
    historySection(history, place),
    hint(`${totals.product_name} ${totals.product_version} on ${totals.node}`),
  ],
};

async function readHistory(signal) {
  const { interval_ms: _, ...more } = await get('warren/history', { since: history.at.at(-1) }, signal);
  const joined = Object.entries(more).map(([name, values]) => [
    name,
    [...(history[name] ?? []), ...values].slice(-SAMPLES),
  ]);
  history = Object.fromEntries(joined);
}

function verdict({ items, severities, total_count: total }, { user, vhosts }) {
  if (!vhosts.length) return 'You do not have access to any virtual host';
  const urgent = severities.critical + severities.warning;
  if (urgent > 0 && !user.has('administrator'))
    return `${count(urgent)} of your queues ${urgent === 1 ? 'needs' : 'need'} attention`;
  if (urgent > 0) return `${counted(urgent, 'queue')} ${urgent === 1 ? 'needs' : 'need'} attention`;
  if (items.some(({ diagnosis }) => diagnosis.condition === 'dead_letters')) return 'Dead letters are waiting';
  if (!user.has('administrator')) return total === 0 ? 'No queues to show' : 'None of your queues needs attention';
  return total === 0 ? 'Ready for the first queue' : 'No queues need attention';
}

function statistics({ message_stats: stats, queue_totals: depth, object_totals: objects }, node) {
  return tiles([
    ['Published', rate(stats.publish_details?.rate), '/s'],
    ['Delivered', rate(stats.deliver_get_details?.rate), '/s'],
    ['Acknowledged', rate(stats.ack_details?.rate), '/s'],
    stats.drop_unroutable > 0 && ['Dropped as unroutable', rate(stats.drop_unroutable_details?.rate), '/s'],
    history.commit_ms?.at(-1) > 0 && ['Commit latency', history.commit_ms.at(-1).toFixed(1), ' ms'],
    ['Ready', count(depth.messages_ready)],
    ['Unacknowledged', count(depth.messages_unacknowledged)],
    [node ? 'Connections' : 'Your connections', count(objects.connections)],
    node && ['Memory', bytes(node.mem_used), ` of ${bytes(node.mem_limit)}`],
    node && ['Disk free', bytes(node.disk_free)],
  ]);
}
