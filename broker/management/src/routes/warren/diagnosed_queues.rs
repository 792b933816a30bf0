//! Queues with their diagnosis, for the management UI and for tools that explain a backlog.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use serde_json::{Map, Value as Json, json};
use warren_contract::queues::{Severity, SeverityCounts, Verdict};
use warren_engine::statistics::queue_history::QueuePoint;
use warren_engine::statistics::{QueueReport, Rates};
use warren_model::QueueId;
use warren_platform::blocking;
use warren_queue::{QueueCounters, QueueFilter, QueueSettings, QueueStatistics};
use warren_topology::{QueueRecord, Vhost};

use super::declared;
use crate::diagnosis::{Loss, MEAN_INTERVALS, MeanRates, QueueFacts};
use crate::listing::Page;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, get};
use crate::routes::queues;
use crate::statistics_json;

pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/queues",
    Access::Management,
    ResponseSize::Queues,
    "Get a page of queues with their diagnoses. Queues that need attention come first.",
    Async(|request| Box::pin(list(request))),
)];

/// A queue and its sort keys.
#[derive(Clone, Copy)]
struct ListedQueue<'a> {
    record: &'a Arc<QueueRecord>,
    /// Cached from the record: with 100,000 queues, chasing that pointer dominates the comparison.
    name: &'a str,
    severity: Severity,
    /// The sort value, highest first.
    value: u64,
}

/// The queues on a page, and the other fields of the response.
struct SelectedQueues {
    records: Vec<Arc<QueueRecord>>,
    collectors: BTreeSet<QueueId>,
    /// Inventory entries for queues that the Kubernetes operator declared.
    declared: HashMap<QueueId, Json>,
    answer: Map<String, Json>,
}

/// Gathers the facts needed to diagnose a queue. `collectors` is the set of dead-letter queues.
pub(crate) fn facts(
    request: &ApiRequest,
    report: &QueueReport,
    rates: &Rates,
    collectors: &BTreeSet<QueueId>,
) -> QueueFacts {
    let is_empty = report.statistics.messages.total() == 0;
    // Computing settings is the expensive part, so skip it for empty queues, which most are.
    let settings = if is_empty && !request.topology.is_paused(report.record.id) {
        QueueSettings::default()
    } else {
        request.topology.settings(&report.record)
    };
    let now_ms = request.handles.clock.unix_millis();
    let mut facts = QueueFacts::new(report, settings, mean_rates(request, report, rates), now_ms);
    facts.collects_dead_letters = collectors.contains(&report.record.id);
    if facts.loss.is_none() && has_dropped_dead_letters(request, &report.record) {
        facts.loss = Some(Loss::NotRouted);
    }
    facts
}

fn mean_rates(request: &ApiRequest, report: &QueueReport, rates: &Rates) -> MeanRates {
    let history = &request.handles.statistics.queue_history;
    let known = history.of_last(report.record.id, MEAN_INTERVALS);
    if known.is_empty() {
        // With very many active queues, the history may not hold even the last interval.
        return MeanRates::new(&[QueuePoint::new(&report.sample, rates)]);
    }
    let points: Vec<QueuePoint> = known.into_iter().map(|(_, point)| point).collect();
    MeanRates::new(&points)
}

fn has_dropped_dead_letters(request: &ApiRequest, queue: &QueueRecord) -> bool {
    let dropped = &request.handles.quotas.dropped;
    dropped.has_recent_dead_letters(&queue.vhost, &queue.name)
}

async fn list(request: ApiRequest) -> ApiResult {
    let page = Page::of(request.query.get("page").unwrap_or("1"), &request.query)?;
    let sort = request.query.get("sort").unwrap_or("attention").to_owned();
    let order = Order::named(&sort)?;
    let statistics = &request.handles.statistics;
    // Only ask about queues in use: a node can have 100,000, most of them idle.
    let in_use = QueueFilter {
        in_use: true,
        ..QueueFilter::default()
    };
    let reports = statistics.queues(&request.topology, &in_use).await;
    let selected = blocking::run_with_permit(request.permit.clone(), move || {
        let selected = select(&request, &reports, &page, order);
        (request, selected)
    });
    let (request, selected) = selected.await.map_err(|_| ApiError::defect())?;
    let selected = selected?;
    let shown = QueueFilter {
        queues: Some(selected.records.iter().map(|record| record.id).collect()),
        head_timestamps: true,
        ..QueueFilter::default()
    };
    let statistics = &request.handles.statistics;
    let reports = statistics.queues(&request.topology, &shown).await;
    answer(&request, selected, &reports)
}

/// A sort order. Ties are broken by name.
#[derive(Clone, Copy)]
enum Order {
    /// The most severe condition first, then the most ready messages.
    Attention,
    Name,
    /// The highest number first.
    Statistics(fn(&QueueStatistics) -> u64),
    /// The highest rate first.
    Rate(fn(&QueueCounters) -> u64),
}

impl Order {
    fn named(name: &str) -> Result<Self, ApiError> {
        Ok(match name {
            "attention" => Self::Attention,
            "name" => Self::Name,
            "messages_ready" => Self::Statistics(|queue| queue.messages.ready),
            "messages_unacknowledged" => Self::Statistics(|queue| queue.messages.unacked),
            "consumers" => Self::Statistics(|queue| queue.consumer_count),
            "message_bytes" => Self::Statistics(|queue| queue.bytes.total()),
            "memory" => Self::Statistics(|queue| queue.memory),
            "oldest_message_age_seconds" => {
                Self::Statistics(|queue| queue.oldest.map_or(0, |oldest| oldest.age_ms))
            }
            "publish" => Self::Rate(|counters| counters.published),
            "ack" => Self::Rate(|counters| counters.acknowledged),
            other => {
                return Err(ApiError::bad_request(format!(
                    "cannot sort by {other}; use attention, name, messages_ready, messages_unacknowledged, \
                     consumers, message_bytes, memory, oldest_message_age_seconds, publish or ack"
                )));
            }
        })
    }

    /// Returns a queue's sort value. `report` is `None` for an idle queue.
    fn value(self, id: QueueId, report: Option<&QueueReport>, rates: &Rates) -> u64 {
        let of = |value: fn(&QueueStatistics) -> u64| {
            report.map_or(0, |report| value(&report.statistics))
        };
        match self {
            // Add 1 so that queues in use sort before idle ones even with no ready messages.
            Self::Attention => of(|queue| queue.messages.ready + 1),
            Self::Name => 0,
            Self::Statistics(value) => of(value),
            Self::Rate(count) => rates
                .queues
                .get(&id)
                .map_or(0, |sample| count(&sample.counters)),
        }
    }

    fn compare(self, one: &ListedQueue<'_>, other: &ListedQueue<'_>) -> Ordering {
        let by_severity = match self {
            Self::Attention => other.severity.cmp(&one.severity),
            _ => Ordering::Equal,
        };
        by_severity
            .then(other.value.cmp(&one.value))
            .then_with(|| one.name.cmp(other.name))
            .then_with(|| one.record.vhost.cmp(&other.record.vhost))
    }
}

/// Selects the queues of a page. `in_use`: the reports of all queues with messages or consumers.
fn select(
    request: &ApiRequest,
    in_use: &[QueueReport],
    page: &Page,
    order: Order,
) -> Result<SelectedQueues, ApiError> {
    let vhost = request.query.get("vhost");
    let vhosts: Vec<&Vhost> = request
        .vhosts()
        .filter(|known| vhost.is_none_or(|name| *name == **known.name()))
        .collect();
    let collectors: BTreeSet<QueueId> = vhosts
        .iter()
        .flat_map(|vhost| request.topology.dead_letter_collectors(vhost))
        .collect();
    let mut listed = list_all(request, &vhosts, &collectors, in_use, order);
    let total = listed.len();
    listed.retain(|queue| page.takes(queue.name));
    let severities = count_severities(&listed);
    let is_reversed = request.query.flag("sort_reverse");
    sort_first(&mut listed, page.end(), |one, other| {
        if is_reversed {
            order.compare(other, one)
        } else {
            order.compare(one, other)
        }
    });
    let (shown, mut answer) = page.cut(listed, total)?;
    answer.insert("severities".to_owned(), json!(severities));
    let records: Vec<_> = shown.iter().map(|queue| Arc::clone(queue.record)).collect();
    Ok(SelectedQueues {
        declared: declared::of_queues(request, &records),
        records,
        collectors,
        answer,
    })
}

/// Returns the queues matching the `type` and `dead_letters` filters, unsorted.
fn list_all<'a>(
    request: &ApiRequest,
    vhosts: &[&'a Vhost],
    collectors: &BTreeSet<QueueId>,
    in_use: &[QueueReport],
    order: Order,
) -> Vec<ListedQueue<'a>> {
    let kind = request.query.get("type");
    let only_collectors = request.query.flag("dead_letters");
    let rates = request.handles.statistics.rates();
    let reports: HashMap<QueueId, &QueueReport> = in_use
        .iter()
        .map(|report| (report.record.id, report))
        .collect();
    let records = vhosts
        .iter()
        .flat_map(|vhost| vhost.queues())
        .filter(|record| {
            kind.is_none_or(|kind| kind == record.queue_type())
                && (!only_collectors || collectors.contains(&record.id))
        });
    let listed = records.map(|record| {
        let report = reports.get(&record.id).copied();
        let verdict = match report {
            Some(report) => facts(request, report, &rates, collectors).verdict(),
            None if record.is_replaced() => Verdict::Replaced,
            None if has_dropped_dead_letters(request, record) => Verdict::DropsMessages,
            None => Verdict::Healthy,
        };
        ListedQueue {
            record,
            name: &record.name,
            severity: verdict.severity(),
            value: order.value(record.id, report, &rates),
        }
    });
    listed.collect()
}

/// Partial sort: puts only the first `count` items in order.
fn sort_first<T>(items: &mut [T], count: usize, compare: impl Fn(&T, &T) -> Ordering) {
    if count < items.len() {
        items.select_nth_unstable_by(count, &compare);
    }
    let first = count.min(items.len());
    items[..first].sort_unstable_by(compare);
}

fn count_severities(queues: &[ListedQueue<'_>]) -> SeverityCounts {
    let count = |severity| queues.iter().filter(|it| it.severity == severity).count() as u64;
    SeverityCounts {
        fine: count(Severity::Fine),
        notice: count(Severity::Notice),
        warning: count(Severity::Warning),
        critical: count(Severity::Critical),
    }
}

/// Builds the response: each selected queue's `/api/queues` fields plus its diagnosis.
fn answer(request: &ApiRequest, selected: SelectedQueues, reports: &[QueueReport]) -> ApiResult {
    let SelectedQueues {
        records,
        collectors,
        declared,
        mut answer,
    } = selected;
    let rates = request.handles.statistics.rates();
    let items = records.iter().filter_map(|record| {
        let mut object = queues::to_json(request, request.topology.vhost(&record.vhost)?, record);
        statistics_json::put_limits(&mut object, &request.topology.settings(record));
        // A new queue may not exist on its shard yet.
        let report = reports.iter().find(|report| report.record.id == record.id);
        let facts = match report {
            Some(report) => {
                statistics_json::put_queue(&mut object, report, &rates);
                facts(request, report, &rates, &collectors)
            }
            None => QueueFacts::default(),
        };
        object.insert("diagnosis".to_owned(), json!(facts.diagnosis()));
        if let Some(declaration) = declared.get(&record.id) {
            object.insert("declared".to_owned(), declaration.clone());
        }
        Some(Json::Object(object))
    });
    answer.insert("items".to_owned(), request.memory.collect(items)?.into());
    Ok(ApiResponse::Json(Json::Object(answer)))
}
