// The state of the backup, and the restore of queues from it.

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

/** Key of the last report of a running or failed restore. The broker forgets its report at a restart. */
const INCOMPLETE_KEY = storageKey('restore');

export const backup = {
  title: 'Backup',
  needs: 'monitoring',
  async load({ user }, signal) {
    const [state, all] = await Promise.all([get('warren/backup', {}, signal), get('warren/problems', {}, signal)]);
    const mayChange = state.backup !== null && user.has('administrator');
    const problems = all.filter(({ kind }) => /^(backup|restore)/.test(kind)).map(({ message }) => message);
    if (state.demoted)
      problems.push('This broker is demoted and refuses clients. `warren backup demote --end` ends that.');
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
          'This broker writes no backup. Set backup.destination in its configuration, or spec.backup of its MessageQueue.',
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
  const last = JSON.parse(localStorage.getItem(INCOMPLETE_KEY));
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
    return { severity: 'critical', explanation: 'The backup fails.', remedy: state.last_failure_reason };
  }
  if (state.state === 'corrupt' || state.corruption || state.corrupt_records) {
    return { severity: 'critical', explanation: 'The backup has damaged parts.', remedy: state.corruption };
  }
  if (problems.length) return { severity: 'warning', explanation: 'The backup needs attention.' };
  if (state.state === 'starting')
    return { severity: 'notice', explanation: 'The broker has completed no upload since its start.' };
  if (!state.last_checked)
    return { severity: 'notice', explanation: 'The broker has not checked its backup since its start.' };
  return {
    severity: 'fine',
    explanation: state.complete ? 'The backup has all committed records.' : 'The broker uploads its log.',
  };
}

/** Times keep the format that a restore accepts. */
function facts(state) {
  return pairs({
    Destination: state.destination,
    Size: bytes(state.bytes),
    'Earliest moment': state.earliest,
    'Latest moment': state.latest,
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
  return `From ${after ?? 'the earliest moment'} to ${before ?? 'the latest moment'}: ${reason}`;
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
      `Last restore of messages in ${report.vhost}`,
      report.state === 'unknown' && button('Dismiss', dismiss),
      canContinue(report) && button('Continue', () => continueRestore(report)),
    ],
    diagnosis(diagnoseRestore(report)),
    problemList(report.lost, 'damaged object'),
    problemList(report.omitted_bindings.map(describeBinding), 'omitted binding', 'warning'),
    page.items.length > 0 &&
      table(
        ['Queue', '#Confirmed', '#Damaged'],
        page.items.map(({ name, restored, damaged }) => [exactText(name), count(restored), count(damaged)]),
      ),
    page.items.length > 0 &&
      hint(
        'The table counts only this run. While it runs and after a failure, up to 1,000 further messages can have arrived.',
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
      explanation: `The restore runs, and has handled ${progress}.`,
      remedy:
        'Alarms and the limits of its virtual host can pause it. While it publishes, you can stop it by closing the connection named restore.',
    };
  }
  if (state === 'unknown') {
    return {
      severity: 'critical',
      explanation: 'The restore may be incomplete, because the broker has restarted or has another leader.',
      remedy: `When this browser last checked, the restore had handled ${progress}. It may have ended afterwards, so check its queues.`,
    };
  }
  if (state === 'failed') {
    return {
      severity: 'critical',
      explanation: `The restore has failed: ${reason}`,
      remedy: (handled > 0 || queues.length > 0) && `It has handled ${progress}.`,
    };
  }
  if (lost.length || queues.some(({ damaged }) => damaged > 0)) {
    return {
      severity: 'critical',
      explanation: 'The restore lacks damaged messages.',
      remedy: 'All others are restored, so do not repeat it.',
    };
  }
  if (!queues.length) {
    return {
      severity: 'warning',
      explanation: 'No message was restored.',
      remedy:
        'The backup has none for this moment. Choose a moment before the loss. The backup of a single broker has no transient messages.',
    };
  }
  return { severity: 'fine', explanation: `The messages of ${time} are restored.` };
}

function fullBackup() {
  ask({
    title: 'Upload the whole log again?',
    consequence:
      'The broker continues to serve its clients. The upload is complete when “Last full backup” reaches the time of your request.',
    action: 'Upload',
    run: () => send('POST', 'warren/backup/full-backup', {}).then(() => 'The full backup is requested.'),
  });
}

function restore({ earliest, latest }, last, place) {
  const replacement = last && canContinue(last) ? ['You can then no longer continue the last restore here.'] : [];
  ask({
    title: 'Restore messages',
    consequence:
      'The broker publishes the messages again that queues had at a moment, also those that were consumed later.',
    sideEffects: [
      ...replacement,
      'The backup has only durable queues. That of a single broker has no transient messages.',
      'Deleted queues return with their bindings, also if the restore then fails.',
      'A deleted virtual host gets its policies and limits, and users with the same names get their permissions. Its shovels do not return.',
    ],
    fields: [
      textField('Virtual host', 'vhost', {
        value: place.vhost ?? '/',
        required: true,
        help: 'This can also be a deleted one.',
      }),
      textField('Queue', 'queue', { help: 'An empty field restores all queues of the virtual host.' }),
      textField('Moment', 'time', {
        required: true,
        help: earliest && `Before the loss, from ${earliest} to ${latest}.`,
      }),
      checkbox('Append', 'append', {
        help: 'Like --append: also restore queues that are not empty. Their messages can then be duplicated.',
      }),
      checkbox('Renew the TTL', 'renew', { help: 'Like --renew-ttl: give messages their whole time to live again.' }),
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
    consequence: `This skips the ${counted(handled, 'message')} that the restore has handled. If they were purged or deleted meanwhile, cancel, and begin a new restore.`,
    sideEffects: [
      report.state === 'unknown'
        ? 'All messages that it has restored since this count arrive twice.'
        : 'Up to 1,000 messages can arrive twice.',
      'As with Append, the remaining queues get their messages also if they are not empty.',
    ],
    fields: pairs({ Moment: request.time }),
    action: 'Continue the restore',
    isDangerous: true,
    async run() {
      // After a restart, neither has an id.
      requireUnchanged((await find(RESTORE)) ?? {}, report, ['id']);
      remember(await send('POST', RESTORE, { ...request, append: true, skip: handled, total }));
    },
  });
}
