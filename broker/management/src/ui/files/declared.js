// Labels objects that the Kubernetes operator manages, and tells the user where to change them.

import { get } from './api.js';
import { element } from './elements.js';
import { stringify } from './json.js';

/**
 * Loads the operator-managed objects of one `kind`, in one virtual host or in all. Pass `name` to load only one object
 * or its bindings. Returns a function that maps an object to where it is declared, or to undefined if it isn't managed.
 */
export async function loadOwners(kind, vhost, signal, name) {
  const declared = await get('warren/declared', { kind, vhost, name }, signal);
  const owners = new Map(declared.map((object) => [identity(kind, object), owner(object)]));
  return (object) => owners.get(identity(kind, object));
}

function identity(kind, object) {
  if (kind === 'vhost' || kind === 'user') return object.name;
  if (kind !== 'binding') return stringify([object.vhost, object.name]);
  const entries = Object.entries(object.arguments ?? {})
    .map(stringify)
    .sort();
  return stringify([
    object.vhost,
    object.source,
    object.destination_type,
    object.destination,
    object.routing_key,
    entries,
  ]);
}

/** Describes the Kubernetes resource that declares an object. */
export function owner({ kind, namespace }) {
  if (!namespace) return `${kind === 'user' ? 'spec.auth' : 'spec.topology'} of the MessageQueue`;
  if (kind === 'vhost')
    return `the MessageQueue (limits), or the QueueAccess resources in namespace ${namespace} (permissions)`;
  return `its ${kind === 'user' ? 'QueueAccess' : 'Queue'} resource in namespace ${namespace}`;
}

/** The "Kubernetes" tag shown in lists. */
export function ownerTag(place) {
  return place && element('span', { class: 'tag', title: `Change it in ${place}.` }, 'Kubernetes');
}

/** The notice shown on a managed object's page and in its dialogs. */
export function ownerNote(place) {
  return (
    place &&
    element(
      'p',
      { class: 'owner' },
      `This object is managed by the Kubernetes operator, which may revert changes you make here. Change it in ${place}.`,
    )
  );
}
