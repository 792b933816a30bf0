// Backup status and point-in-time queue restore.

import { find, get, requireUnchanged, send, storageKey } from '../api.js';
import { argumentList } from '../arguments.js';
import { ask } from '../dialog.js';
import { checkbox, textField } from '../fields.js';
import { bytes, count, counted, duration } from '../format.js';
import {
  actions,
  button,
  diagnosis,
  empty,
  exactText,
  heading,
  hint,
  pageOf,
  pager,
  pairs,
  section,
  table,
} from '../layout.js';
import { problemList } from './problems.js';

const RESTORE = 'warren/backup/queue-restore';

/** Storage key for the last report of a running or failed restore, which the broker forgets when it restarts. */
const INCOMPLETE_KEY = storageKey('restore');

export const backup = {
  title: 'Backup',
  needs: 'monitoring',
  async load({ user }, signal) {
    const [state, all] = await Promise.all([get('warren/backup', {}, signal), get('warren/problems', {}, signal)]);
    const mayChange = state.backup !== null && user.has('administrator');
    const problems = all.filter(({ kind }) => /^(backup|restore)/.test(kind)).map(({ message }) => message);
    if (state.demoted)
      problems.push(
        'This broker is demoted and refuses clients. To end the demotion, run `warren backup demote --end`.',
      );
    return { ...state, problems, mayChange, report: mayChange && (await loadRestore(signal)) };
  },
  render: ({ backup: state, restored, problems, mayChange, report }, place) => [
    heading(
      'Backup',
      mayChange &&
        actions(
          button('Upload a full backup', fullBackup),
          button('Restore messages', () => restore(state, report, place)),
        ),
    ),
    problemList(problems),
    state
      ? [
          diagnosis(diagnose(state, problems)),
          facts(state),
          problemList((state.gaps ?? []).map(describeGap), 'gap', 'warning'),
        ]
      : empty(
          'Backups are not configured. Set backup.destination in the broker configuration, or spec.backup in the MessageQueue.',
        ),
    report && restoreSection(report, place),
    restored && section('This broker was restored', argumentList(restored)),
  ],
};

async function loadRestore(signal) {
  const report = await find(RESTORE, signal);
  if (report) {
    remember(report);
    return report;
  }
  const last = JSON.parse(localStorage.getItem(INCOMPLETE_KEY) ?? 'null');
  return last && { ...last, state: 'unknown', queues: [], lost: [], omitted_bindings: [] };
}

function remember({ state, vhost, request, handled, total }) {
  const isIncomplete = state === 'running' || (state === 'failed' && handled > 0);
  if (isIncomplete) localStorage.setItem(INCOMPLETE_KEY, JSON.stringify({ vhost, request, handled, total }));
  else forget();
}

function forget() {
  localStorage.removeItem(INCOMPLETE_KEY);
}

function diagnose(state, problems) {
  if (state.state === 'failing' || state.state === 'refused') {
    return { severity: 'critical', explanation: 'Backups are failing.', remedy: state.last_failure_reason };
  }
  if (state.state === 'corrupt' || state.corruption || state.corrupt_records) {
    return { severity: 'critical', explanation: 'Part of the backup is corrupt.', remedy: state.corruption };
  }
  if (problems.length) return { severity: 'warning', explanation: 'The backup needs attention.' };
  if (state.state === 'starting')
    return { severity: 'notice', explanation: 'No upload has completed since the broker started.' };
  if (!state.last_checked)
    return { severity: 'notice', explanation: 'The backup has not been checked since the broker started.' };
  return {
    severity: 'fine',
    explanation: state.complete ? 'The backup is up to date.' : 'Uploading the message log.',
  };
}

/** Lists the backup's status. Times are left unformatted so that they can be pasted into a restore. */
function facts(state) {
  return pairs({
    Destination: state.destination,
    Size: bytes(state.bytes),
    'Earliest recovery point': state.earliest,
    'Latest recovery point': state.latest,
    'Behind by': duration(state.lag_seconds),
    'Last upload': state.last_success,
    'Last check': state.last_checked,
    'Last verification': state.last_verified,
    'Last full backup': state.last_full_backup,
    'Full backup requested': state.full_backup_requested,
    'Last failure': state.last_failure && `${state.last_failure}: ${state.last_failure_reason}`,
  });
}

function describeGap({ after, before, reason }) {
  return `From ${after ?? 'the earliest recovery point'} to ${before ?? 'the latest recovery point'}: ${reason}`;
}

function describeBinding({ source, destination, routing_key: key, arguments: given }) {
  return pairs({ From: source, To: destination, 'Routing key': key, Arguments: argumentList(given) });
}

function restoreSection(report, place) {
  const page = pageOf(report.queues, place.query);
  const dismiss = () => {
    forget();
    place.refresh();
  };
  return section(
    [
      `Last message restore in ${report.vhost}`,
      report.state === 'unknown' && button('Dismiss', dismiss),
      canContinue(report) && button('Continue', () => continueRestore(report)),
    ],
    diagnosis(diagnoseRestore(report)),
    problemList(report.lost, 'corrupt object'),
    problemList(report.omitted_bindings.map(describeBinding), 'omitted binding', 'warning'),
    page.items.length > 0 &&
      table(
        ['Queue', '#Confirmed', '#Corrupt'],
        page.items.map(({ name, restored, corrupt }) => [exactText(name), count(restored), count(corrupt)]),
      ),
    page.items.length > 0 &&
      hint(
        'These counts cover this run only. During a restore or after a failure, up to 1,000 more messages may have arrived.',
      ),
    pager(page, place),
  );
}

function canContinue({ state, handled, total, queues }) {
  const hasBegun = handled > 0 || queues.length > 0;
  return ['failed', 'unknown'].includes(state) && hasBegun && total !== null && handled < total;
}

function diagnoseRestore({ state, reason, time, handled, total, queues, lost }) {
  const progress = total === null ? counted(handled, 'message') : `${count(handled)} of ${counted(total, 'message')}`;
  if (state === 'running') {
    return {
      severity: 'notice',
      explanation: `Restore in progress: ${progress} processed.`,
      remedy:
        'Alarms and virtual host limits can pause the restore. To stop it while it is publishing, close the connection named restore.',
    };
  }
  if (state === 'unknown') {
    return {
      severity: 'critical',
      explanation: 'The restore may be incomplete because the broker restarted or the leader changed.',
      remedy: `When this browser last checked, the restore had processed ${progress}. It may have finished since then, so check the queues.`,
    };
  }
  if (state === 'failed') {
    return {
      severity: 'critical',
      explanation: `The restore failed: ${reason}`,
      remedy: (handled > 0 || queues.length > 0) && `It processed ${progress}.`,
    };
  }
  if (lost.length || queues.some(({ corrupt }) => corrupt > 0)) {
    return {
      severity: 'critical',
      explanation: 'Some messages are corrupt and could not be restored.',
      remedy: 'All other messages were restored, so do not run the restore again.',
    };
  }
  if (!queues.length) {
    return {
      severity: 'warning',
      explanation: 'No messages were restored.',
      remedy:
        'The backup contains no messages for that point in time. Choose a time before they were lost. Single-node backups do not include transient messages.',
    };
  }
  return { severity: 'fine', explanation: `Restore complete. Messages were restored as of ${time}.` };
}

function fullBackup() {
  ask({
    title: 'Upload a full backup?',
    consequence:
      'The broker keeps serving clients while it uploads the whole message log. The upload is complete when “Last full backup” reaches the time of your request.',
    action: 'Upload',
    run: () => send('POST', 'warren/backup/full-backup', {}).then(() => 'Full backup requested.'),
  });
}

function restore({ earliest, latest }, last, place) {
  const replacement =
    last && canContinue(last)
      ? ['Once this starts, you can no longer continue the previous restore from this page.']
      : [];
  ask({
    title: 'Restore messages',
    consequence:
      'This republishes the messages that were queued at a point in time, including any that have been consumed since.',
    sideEffects: [
      ...replacement,
      'Only durable queues are backed up. Single-node backups do not include transient messages.',
      'Deleted queues and their bindings are recreated, even if the restore later fails.',
      'A deleted virtual host is recreated with its policies and limits, but not its shovels. Users with matching names get their permissions back.',
    ],
    fields: [
      textField('Virtual host', 'vhost', {
        value: place.vhost ?? '/',
        required: true,
        help: 'You can also enter a deleted virtual host.',
      }),
      textField('Queue', 'queue', { help: 'Leave empty to restore all queues in the virtual host.' }),
      textField('Point in time', 'time', {
        required: true,
        help: earliest && `A time before the messages were lost, between ${earliest} and ${latest}.`,
      }),
      checkbox('Append', 'append', {
        help: 'Like --append: also restore queues that are not empty. This can create duplicates.',
      }),
      checkbox('Renew the TTL', 'renew', { help: 'Like --renew-ttl: restart each message’s time to live.' }),
    ],
    action: 'Restore',
    isDangerous: true,
    async run({ vhost, queue, time, append, renew }) {
      const selection = {
        vhost,
        queue: queue || null,
        time: time.trim(),
        append: Boolean(append),
        renew_ttl: Boolean(renew),
      };
      remember(await send('POST', RESTORE, selection));
    },
  });
}

function continueRestore(report) {
  const { vhost, request, handled, total } = report;
  ask({
    title: `Continue the restore of ${request.queue ?? 'all queues'}?`,
    vhost,
    consequence: `This skips the ${counted(handled, 'message')} already processed. If those have since been purged or deleted, cancel and start a new restore.`,
    sideEffects: [
      report.state === 'unknown'
        ? 'Any messages restored after that count was taken will be duplicated.'
        : 'Up to 1,000 messages may be duplicated.',
      'As with Append, the remaining queues are restored even if they are not empty.',
    ],
    fields: pairs({ 'Point in time': request.time }),
    action: 'Continue the restore',
    isDangerous: true,
    async run() {
      // After a broker restart, both IDs are missing and so compare equal.
      requireUnchanged((await find(RESTORE)) ?? {}, report, ['id']);
      remember(await send('POST', RESTORE, { ...request, append: true, skip: handled, total }));
    },
  });
}
