// Time series charts, drawn by uPlot.

import { element, update } from './elements.js';
import { count, rate } from './format.js';
import { button, section } from './layout.js';
import uPlot from './vendor/uplot/uPlot.esm.js';

/** The time ranges to choose from, in minutes. The broker keeps one hour. */
const RANGES = [5, 15, 60];
const DEFAULT_RANGE = 15;

const HEIGHT = 180;
const FONT = '12px system-ui, sans-serif';

/** Axis steps that are whole numbers, because there is no such thing as half a message. */
const WHOLE_STEPS = Array.from({ length: 13 }, (_, power) => [1, 2, 5].map((step) => step * 10 ** power)).flat();

const tick = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });
const tickTime = new Intl.DateTimeFormat(undefined, { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' });
const sampleTime = new Intl.DateTimeFormat(undefined, { timeStyle: 'medium', hourCycle: 'h23' });
const darkMode = matchMedia('(prefers-color-scheme: dark)');

/**
 * @typedef {object} Line
 * @property {string} label
 * @property {(number | null)[]} values One per sample, or null where the value is unknown.
 * @property {keyof typeof UNITS} unit A chart has one axis per unit, and at most two.
 * @property {'solid' | 'area' | 'dashed' | 'steps'} style Also determines the colour.
 *
 * @typedef {object} Chart
 * @property {string} title
 * @property {number[]} at The sample times in milliseconds.
 * @property {Line[]} lines
 */

const UNITS = {
  rate: { axis: 'Messages/s', format: (value) => `${rate(value)}/s`, steps: [0.1, 0.2, 0.5, ...WHOLE_STEPS] },
  messages: { axis: 'Messages', format: count, steps: WHOLE_STEPS },
  pods: { axis: 'Pods', format: count, steps: WHOLE_STEPS },
};

/** Renders the charts for a node's or a queue's history, after the `first` one. Returns null if there are no samples. */
export function historySection(history, place, first) {
  const { at } = history;
  if (!at.length) return null;
  /** @type {Chart[]} */
  const charts = [
    {
      title: 'Message rates',
      at,
      lines: [
        { label: 'Published', values: history.publish, unit: 'rate', style: 'area' },
        { label: 'Delivered', values: history.deliver, unit: 'rate', style: 'solid' },
        { label: 'Acknowledged', values: history.ack, unit: 'rate', style: 'dashed' },
      ],
    },
    {
      title: 'Queued messages',
      at,
      lines: [
        { label: 'Ready', values: history.messages_ready, unit: 'messages', style: 'area' },
        { label: 'Unacknowledged', values: history.messages_unacknowledged, unit: 'messages', style: 'solid' },
      ],
    },
  ];
  const figures = charts.map((chart) => chartFigure(chart, place));
  return section(['History', rangeSelector(place)], first, element('div', { class: 'charts' }, figures));
}

/**
 * Renders a chart over the selected time range, with `notes` below it.
 *
 * @param {Chart} chart
 */
export function chartFigure(chart, place, ...notes) {
  const plot = new TimeChart();
  // With a different ID, a refresh replaces the element instead of giving it data for other lines.
  plot.id = `chart/${chart.title.replaceAll(' ', '-')}`;
  plot.setData(chart, selectedRange(place));
  return element('figure', { class: 'chart' }, plot, notes);
}

function selectedRange({ query }) {
  return RANGES.find((minutes) => minutes === Number(query.range)) ?? DEFAULT_RANGE;
}

function rangeSelector(place) {
  return element(
    'div',
    { class: 'segmented', role: 'group', 'aria-label': 'Time range' },
    RANGES.map((minutes) =>
      button(minutes === 60 ? '1 h' : `${minutes} min`, () => place.go({ range: minutes }), {
        'aria-pressed': String(minutes === selectedRange(place)),
      }),
    ),
  );
}

/**
 * A plot with a title and a legend, which shows the latest values or those under the pointer.
 *
 * Every refresh builds a new one and passes it to `patch` of the one on the page. A uPlot instance exists only while its
 * element is on the page, because it registers global listeners.
 */
class TimeChart extends HTMLElement {
  /** @type {Chart} */
  #chart = { title: '', at: [], lines: [] };
  #minutes = DEFAULT_RANGE;
  /** @type {uPlot | undefined} */
  #plot;
  #heading = element('div');
  #canvas = element('div', { class: 'plot', role: 'img' });
  #legend = element('ul');
  #resizing = new ResizeObserver(() => this.#plot?.setSize(this.#size()));
  #repaint = () => this.#plot?.redraw(false);

  /** @param {Chart} chart */
  setData({ title, at, lines }, minutes) {
    const start = at[at.length - 1] - minutes * 60000;
    const first = at.findIndex((time) => time >= start);
    const shown = lines.map((line) => ({ ...line, values: line.values.slice(first) }));
    this.#chart = { title, at: at.slice(first), lines: shown };
    this.#minutes = minutes;
  }

  /** @param {TimeChart} next */
  patch(next) {
    this.#chart = next.#chart;
    this.#minutes = next.#minutes;
    this.#plot?.setData(this.#columns());
    this.#showText();
  }

  connectedCallback() {
    this.append(this.#heading, this.#canvas, this.#legend);
    this.#showText();
    this.#plot = new uPlot(this.#options(), this.#columns(), this.#canvas);
    this.#resizing.observe(this.#canvas);
    darkMode.addEventListener('change', this.#repaint);
  }

  disconnectedCallback() {
    darkMode.removeEventListener('change', this.#repaint);
    this.#resizing.disconnect();
    this.#plot?.destroy();
    this.#plot = undefined;
  }

  #size() {
    return { width: this.#canvas.clientWidth, height: HEIGHT };
  }

  /** @returns {uPlot.AlignedData} */
  #columns() {
    return [this.#chart.at, ...this.#chart.lines.map(({ values }) => values)];
  }

  #showText() {
    const { title, at, lines } = this.#chart;
    const index = Math.min(this.#plot?.cursor.idx ?? Infinity, at.length - 1);
    const time = element('span', { class: 'hint' }, sampleTime.format(at[index]));
    update(this.#heading, element('div', { class: 'bar' }, element('h3', {}, title), time));
    const entries = lines.map(({ label, values, unit, style }) => {
      const value = values[index] === null ? '–' : UNITS[unit].format(values[index]);
      return element('li', {}, element('span', { class: `swatch ${style}` }), label, ' ', element('b', {}, value));
    });
    update(this.#legend, element('ul', { class: 'legend' }, entries));
    this.#canvas.ariaLabel = `${title} in the last ${this.#minutes} minutes. ${lines.map(summary).join(' ')}`;
  }

  /** @returns {uPlot.Options} */
  #options() {
    const { lines } = this.#chart;
    const units = [...new Set(lines.map(({ unit }) => unit))];
    // A canvas can't use CSS variables, so each repaint reads the colours from the elements around it.
    const text = () => getComputedStyle(this.#legend).color;
    const grid = { stroke: () => getComputedStyle(this.#legend).borderColor, width: 1 };
    const colour = (index) => getComputedStyle(this.querySelectorAll('.swatch')[index]).color;
    const axis = { stroke: text, font: FONT, labelFont: FONT, ticks: { show: false }, grid };
    const end = () => this.#chart.at[this.#chart.at.length - 1];
    /** @type {uPlot.Scale} */
    const fromZero = { range: (_plot, _min, max) => [0, Math.max(1, max) * 1.1] };
    return {
      ...this.#size(),
      ms: 1,
      padding: [8, units.length > 1 ? 0 : 16, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false }, sync: { key: 'page' }, points: { size: 7 } },
      hooks: { setCursor: [() => this.#showText()] },
      scales: {
        x: { range: () => [end() - this.#minutes * 60000, end()] },
        ...Object.fromEntries(units.map((unit) => [unit, fromZero])),
      },
      axes: [
        {
          ...axis,
          size: 26,
          space: 56,
          incrs: [1, 2, 5, 10, 15, 30].map((minutes) => minutes * 60000),
          values: (_, times) => times.map((time) => tickTime.format(time)),
        },
        ...units.map((unit, index) => ({
          ...axis,
          scale: unit,
          side: index === 0 ? 3 : 1,
          grid: { ...grid, show: index === 0 },
          label: UNITS[unit].axis,
          labelSize: 16,
          size: index === 0 ? 44 : 34,
          incrs: UNITS[unit].steps,
          values: (_, values) => values.map((value) => tick.format(value)),
        })),
      ],
      series: [
        {},
        ...lines.map(({ unit, style }, index) => ({
          scale: unit,
          width: 2,
          stroke: () => colour(index),
          fill: style === 'area' ? () => `rgb(from ${colour(index)} r g b / 0.12)` : undefined,
          dash: style === 'dashed' ? [4 * devicePixelRatio, 4 * devicePixelRatio] : undefined,
          paths: style === 'steps' ? uPlot.paths.stepped?.({ align: 1 }) : undefined,
          // A single sample has no line, so show it as a dot.
          points: { show: () => this.#chart.at.length === 1 },
        })),
      ],
    };
  }
}

customElements.define('time-chart', TimeChart);

/**
 * Describes a line for people who can't see it.
 *
 * @param {Line} line
 */
function summary({ label, values, unit }) {
  const known = values.filter((value) => value !== null);
  if (!known.length) return `${label}: no data.`;
  const [first, last, low, high] = [known[0], known.at(-1), Math.min(...known), Math.max(...known)].map((value) =>
    UNITS[unit].format(value),
  );
  return `${label}: from ${first} to ${last}, lowest ${low}, highest ${high}.`;
}
