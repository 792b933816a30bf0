//! Usage and limits of the resources that bound a leader's capacity, including each memory budget
//! class. `docs/reference/metrics.md` lists them.

use rustix::time::{ClockId, clock_gettime};
use warren_budget::Class;
use warren_resources::alarms::Alarms;
use warren_topology::Topology;
use warren_topology::limits::GLOBAL_PARAMETERS;

use super::families::{Families, Family};

const CPU_SECONDS: Family =
    Family::counter("process_cpu_seconds_total", "Process CPU time in seconds");
const CPUS: Family = Family::gauge(
    "process_cpus",
    "CPUs available to the process; a CPU limit is rounded down, with a minimum of 1",
);
const BUDGET_USED: Family = Family::gauge(
    "memory_budget_used_bytes",
    "Memory charged to a class of the memory budget, in bytes",
);
const BUDGET_LIMIT: Family = Family::gauge(
    "memory_budget_limit_bytes",
    "Memory that a class of the memory budget may currently use, in bytes",
);
const PARAMETERS: Family = Family::gauge(
    "global_parameters",
    "Number of global parameters; the operator needs at least one per namespace",
);
const PARAMETERS_MAX: Family = Family::gauge(
    "global_parameters_max",
    "Maximum number of global parameters",
);

/// Writes the metrics in Prometheus' text format.
pub(super) fn write(out: &mut Families, topology: &Topology, alarms: &Alarms) {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    let cpu_seconds = used.tv_sec as f64 + used.tv_nsec as f64 / 1e9;
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let parameters = topology.global_parameters().count();
    let prefix = out.replace_prefix("warren_");
    out.one(&CPU_SECONDS, &[], cpu_seconds);
    out.one(&CPUS, &[], cpus as f64);
    let usages = Class::ALL.map(|class| ([("class", class.name())], alarms.budget.usage(class)));
    out.family(&BUDGET_USED);
    for (labels, usage) in &usages {
        out.sample(labels, usage.charged as f64);
    }
    out.family(&BUDGET_LIMIT);
    for (labels, usage) in &usages {
        out.sample(labels, usage.capacity as f64);
    }
    out.one(&PARAMETERS, &[], parameters as f64);
    out.one(&PARAMETERS_MAX, &[], GLOBAL_PARAMETERS as f64);
    out.replace_prefix(prefix);
}
