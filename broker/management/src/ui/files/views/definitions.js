// Definitions export and import. Files pass through the UI unchanged.

import { get, path, request, send } from '../api.js';
import { ask, requireConsent } from '../dialog.js';
import { selectField, textField } from '../fields.js';
import { actions, button, download, heading, hint, section } from '../layout.js';

/** The top-level lists in a definitions file. */
const GLOBAL_LISTS = ['vhosts', 'users', 'permissions', 'topic_permissions', 'global_parameters'];
const VHOST_LISTS = ['parameters', 'policies', 'queues', 'exchanges', 'bindings'];
const LISTS = [...GLOBAL_LISTS, ...VHOST_LISTS];

const LOCKOUT =
  'The file sets max-connections to 0, which refuses all new connections for a user or virtual host. A migration leaves this limit on the source broker, so use an export from before the cutover.';

export const definitions = {
  title: 'Definitions',
  needs: 'administrator',
  load: () => null,
  render: (_, place) => [
    heading('Definitions'),
    section(
      'Export',
      hint(
        'A JSON file in RabbitMQ’s format, with queues, exchanges, bindings, policies and shovels. ',
        'A whole-broker export also includes virtual hosts, users and permissions. Messages are not included.',
      ),
      actions(button('Export definitions', () => exportFile(place))),
    ),
    section(
      'Import',
      hint('Imports a definitions file from Warren or RabbitMQ. Objects that are not in the file are kept.'),
      actions(button('Import definitions', () => importFile(place))),
    ),
  ],
};

function scopeField({ vhost, vhosts }, help) {
  return selectField('Virtual host', 'vhost', [['', 'The whole broker'], ...vhosts.map(({ name }) => name)], {
    value: vhost,
    help,
  });
}

function exportFile(place) {
  ask({
    title: 'Export definitions',
    consequence: 'Keep the file secret. It can contain password hashes and shovel passwords.',
    fields: scopeField(place),
    action: 'Download',
    async run({ vhost }) {
      const text = await request(path('definitions', vhost || undefined));
      download(`definitions-${vhost || place.cluster}-${new Date().toISOString().slice(0, 10)}.json`, text);
    },
  });
}

function importFile(place) {
  ask({
    title: 'Import definitions',
    consequence:
      'Importing overwrites users, permissions, policies and shovels with the same names, and can change user and virtual host limits. Limits in imported policies can delete messages.',
    sideEffects: ['Imported shovels start consuming immediately, including from sources on other brokers.'],
    fields: [
      textField('File', 'file', { type: 'file', accept: '.json,application/json', required: true }),
      scopeField(place, 'Choose one only if the file was exported from a single virtual host.'),
    ],
    action: 'Import',
    isDangerous: true,
    async run({ vhost, file }, form) {
      const content = await parseFile(file);
      checkScope(content, vhost);
      const risks = vhost ? describeDifferences(content, await get(path('vhosts', vhost))) : [];
      if (hasConnectionLimitZero(content)) risks.push(LOCKOUT);
      if (risks.length) requireConsent(form, risks.join(' '));
      const answer = await send('POST', path('definitions', vhost || undefined), file).catch((error) => {
        if (error.isOutcomeUnknown) throw error;
        throw new Error(`${error.message}\nValid entries in the file may have been imported.`);
      });
      if (answer?.skipped) throw new Error(`Definitions imported, except:\n${answer.skipped.join('\n')}`);
      return 'Definitions imported.';
    },
  });
}

/** Parses a file and checks that it contains definitions, because the API, like RabbitMQ's, accepts any JSON object. */
async function parseFile(file) {
  let content;
  try {
    content = JSON.parse(await file.text());
  } catch (error) {
    throw new Error(`${file.name} is not valid JSON: ${error.message}`);
  }
  if (!LISTS.some((list) => content?.[list]))
    throw new Error(`${file.name} contains no definitions. Choose a file exported from Warren or RabbitMQ.`);
  return content;
}

/**
 * Throws if the file doesn't fit the import scope. Like RabbitMQ, the API would put objects from every virtual host
 * into the chosen one.
 */
function checkScope(content, vhost) {
  const foreign = LISTS.flatMap((list) => content[list]).find((entry) => entry?.vhost && entry.vhost !== vhost);
  if (vhost && foreign) {
    throw new Error(`The file contains objects from virtual host ${foreign.vhost}. Import it into the whole broker.`);
  }
  const global = GLOBAL_LISTS.find((list) => content[list]?.length);
  if (vhost && global)
    throw new Error(
      `Importing into a single virtual host would skip the ${global}. Import the file into the whole broker.`,
    );
  if (!vhost && VHOST_LISTS.flatMap((list) => content[list] ?? []).some((entry) => !entry?.vhost)) {
    throw new Error('Some objects in the file do not specify a virtual host. Choose one to import them into.');
  }
}

/** Returns a warning for each difference between `target` and the virtual host that the file was exported from. */
function describeDifferences({ original_vhost_name: original, metadata }, target) {
  const sentences = [];
  if (original && original !== target.name)
    sentences.push(`The file was exported from ${original}, not ${target.name}.`);
  const type = metadata?.default_queue_type;
  // RabbitMQ exports the string "undefined" for a virtual host without a default queue type.
  if (type && type !== 'undefined' && type !== target.default_queue_type) {
    sentences.push(
      `The file’s default queue type is ${type}, but ${target.name} will keep ${target.default_queue_type}. Declaring a queue without a type may then fail, so change the virtual host’s default first.`,
    );
  }
  return sentences;
}

/** Searches the serialized file, because limits can appear in several places, as objects or as lists of pairs. */
function hasConnectionLimitZero(content) {
  return /"max-connections"[:,]0\b/.test(JSON.stringify(content));
}
