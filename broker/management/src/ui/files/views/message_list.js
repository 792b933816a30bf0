// The state of the message workbench: the filter, the search results, the page on screen and the selection.
//
// A list is a snapshot. `read` takes a new one, and the periodic refresh of the view only renders it again.

import { get } from '../api.js';

/** Messages per page. */
export const PAGE = 20;

/** Maximum number of bytes to fetch from each payload. */
const TRUNCATED = 20000;

/** A search stops after this many matches, because the browser keeps all their IDs. */
const MATCHES_MAX = 500000;

/**
 * @typedef {{ text: string, reason: string, source: string }} Filter Empty strings match everything.
 * @typedef {{ reason: string, source: string, count: number }} DeathGroup
 * @typedef {{ ids: string[], groups: DeathGroup[], scanned: number, total: number, isComplete: boolean }} Matches
 * @typedef {{ skip: number, messages: any[], gone: number }} Page `gone` counts matches that have left the queue.
 */

export class MessageList {
  /** @type {Matches | null} Null without a search, in which case the list pages through the queue by position. */
  matches = null;
  /** @type {Page | null} */
  page = null;
  /** @type {Set<string>} Use `selection` to act on them. */
  selected = new Set();
  /** @type {Set<string>} */
  opened = new Set();
  /** When the snapshot was taken, in milliseconds since 1970. 0 until the first `read`. */
  readAt = 0;
  error = '';
  /** @type {AbortController | null} The running search. */
  #search = null;
  /** @type {AbortController | null} */
  #pageRequest = null;
  #skip = 0;

  /**
   * @param {string} target The queue's API path.
   * @param {Filter} filter
   * @param {boolean} isDeadLetterQueue If true, `read` searches even without a filter, to count the messages by reason.
   * @param {() => void} onChange
   */
  constructor(target, filter, isDeadLetterQueue, onChange) {
    this.target = target;
    this.filter = filter;
    this.isDeadLetterQueue = isDeadLetterQueue;
    this.onChange = onChange;
  }

  get isFiltered() {
    return Object.values(this.filter).some(Boolean);
  }

  get isSearching() {
    return this.#search !== null;
  }

  /** The selected IDs in queue order. It never includes a message that the current filter hides. */
  get selection() {
    if (!this.selected.size) return [];
    const ids = this.matches?.ids ?? this.page?.messages.map(({ id }) => id) ?? [];
    return ids.filter((id) => this.selected.has(id));
  }

  /** @param {Partial<Filter>} changes */
  setFilter(changes) {
    this.filter = { ...this.filter, ...changes };
    this.matches = null;
    this.page = null;
    this.#skip = 0;
    this.selected.clear();
    return this.read();
  }

  /** Takes a new snapshot. The previous one stays on screen until the first results arrive. */
  async read() {
    this.stop();
    this.readAt = Date.now();
    this.error = '';
    if (!this.isDeadLetterQueue && !this.isFiltered) {
      await this.showPage(this.#skip);
      return;
    }
    const search = new AbortController();
    this.#search = search;
    this.onChange();
    try {
      await this.#findMatches(search.signal);
    } catch (error) {
      if (!search.signal.aborted) this.error = error.message;
    }
    if (search.signal.aborted) return;
    this.#search = null;
    if (this.matches && !this.error) await this.showPage(this.#skip);
    else this.onChange();
  }

  /** Cancels all requests, and keeps the matches found so far. */
  stop() {
    this.#search?.abort();
    this.#search = null;
    this.#pageRequest?.abort();
  }

  cancelSearch() {
    this.stop();
    this.matches ??= noMatches();
    this.selected = new Set(this.selection);
    return this.showPage(this.#skip);
  }

  /** @param {AbortSignal} signal */
  async #findMatches(signal) {
    const matches = noMatches();
    let cursor;
    while (!matches.isComplete && matches.ids.length < MATCHES_MAX) {
      const step = await get(`warren/${this.target}/search`, { ...this.filter, cursor }, signal);
      signal.throwIfAborted();
      const wasPageFull = matches.ids.length >= this.#skip + PAGE;
      // Keep the first total, or the search of a growing queue would never end.
      if (cursor === undefined) matches.total = step.total;
      cursor = step.next;
      matches.ids.push(...step.ids);
      matches.groups = matches.groups.concat(step.groups);
      matches.scanned += step.scanned;
      matches.isComplete = cursor === undefined || matches.scanned >= matches.total;
      this.matches = matches;
      const hasNewRows = step.ids.length > 0 && !wasPageFull && matches.ids.length > this.#skip;
      if (hasNewRows && !matches.isComplete) await this.showPage(this.#skip);
      else this.onChange();
    }
  }

  /** Shows the page that starts after `skip` messages, or an earlier one if the list has become shorter. */
  async showPage(skip) {
    this.#skip = skip;
    this.#pageRequest?.abort();
    this.#pageRequest = new AbortController();
    const { signal } = this.#pageRequest;
    try {
      const page = await (this.matches ? this.#fetchMatches(skip, signal) : this.#fetchByPosition(skip, signal));
      signal.throwIfAborted();
      this.page = page;
      this.#skip = page.skip;
      // Without a search, only the messages on this page can be selected.
      if (!this.matches) this.selected = new Set(this.selection);
      this.error = '';
    } catch (error) {
      if (signal.aborted) return;
      this.error = error.message;
    }
    this.onChange();
  }

  /** @returns {Promise<Page>} */
  async #fetchByPosition(skip, signal) {
    const messages = await this.#fetch({ skip, count: PAGE }, signal);
    if (!messages.length && skip > 0) return this.#fetchByPosition(0, signal);
    return { skip, messages, gone: 0 };
  }

  /** @returns {Promise<Page>} */
  async #fetchMatches(wantedSkip, signal) {
    const all = this.matches?.ids ?? [];
    const lastPage = Math.max(0, Math.ceil(all.length / PAGE) - 1);
    const skip = Math.min(wantedSkip, lastPage * PAGE);
    const ids = all.slice(skip, skip + PAGE);
    const messages = [];
    // A large response ends early, so only an empty one proves that the remaining messages are gone.
    let missing = ids;
    while (missing.length) {
      const fetched = await this.#fetch({ ids: missing.join() }, signal);
      if (!fetched.length) break;
      messages.push(...fetched);
      missing = missing.slice(missing.indexOf(fetched.at(-1).id) + 1);
    }
    return { skip, messages, gone: ids.length - messages.length };
  }

  #fetch(query, signal) {
    return get(`warren/${this.target}/messages`, { ...query, truncate: TRUNCATED, typed_headers: true }, signal);
  }
}

/** @returns {Matches} */
function noMatches() {
  return { ids: [], groups: [], scanned: 0, total: 0, isComplete: false };
}
