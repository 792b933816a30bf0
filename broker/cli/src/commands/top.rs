//! `warren top`: a live view of rates and backlogs.

use clap::{Args, ValueEnum};
use console::style;
use serde_json::{Value, json};
use warren_contract::queues::{QueuePage, SeverityCounts};

use super::columns::{ACK_RATE, IN_RATE, OLDEST, OUT_RATE, READY, UNACKED};
use super::names::ObjectName;
use crate::error::CommandError;
use crate::live::{self, Refresh};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode};
use crate::output::plural;
use crate::table::{CellFormat, Column, coloured_status, table};

pub(super) const EXAMPLES: &str = "\
Examples:
  warren top
  warren top --sort in --vhost shop

Rates are messages per second over the last five seconds. Press q to quit.";

const PURPOSE: &str = "cannot show the live view";

/// The lines above the first queue: two of summary, a blank one, and the header.
const HEADER_LINES: usize = 4;

/// The management API's largest page.
const MAXIMUM_ROWS: usize = 500;

const COLUMNS: &[Column<'_>] = &[
    Column::new("vhost"),
    Column::new("name"),
    READY,
    UNACKED,
    Column::new("consumers"),
    IN_RATE,
    OUT_RATE,
    ACK_RATE,
    OLDEST,
    Column::named("health", "diagnosis.severity").shown_as(CellFormat::Status),
    Column::named("diagnosis", "diagnosis.explanation"),
];

#[derive(Debug, Args)]
pub struct Top {
    /// Only show queues in this virtual host. Default: all virtual hosts.
    #[arg(short = 'p', long, value_name = "NAME")]
    vhost: Option<String>,
    /// Which queues come first. `health` starts with those that need attention.
    #[arg(long, value_name = "COLUMN", value_enum, default_value = "health")]
    sort: Order,
    #[command(flatten)]
    refresh: Refresh,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Order {
    Health,
    Name,
    Ready,
    Unacked,
    Consumers,
    In,
    Ack,
}

impl Order {
    fn api_name(self) -> &'static str {
        match self {
            Self::Health => "attention",
            Self::Name => "name",
            Self::Ready => "messages_ready",
            Self::Unacked => "messages_unacknowledged",
            Self::Consumers => "consumers",
            Self::In => "publish",
            Self::Ack => "ack",
        }
    }
}

impl Top {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        if !live::has_screen() {
            let reason = "standard output is not an interactive terminal";
            let hint = "use `warren queues --watch` in scripts. With `docker exec` or `kubectl exec`, add -it";
            return Err(CommandError::new(PURPOSE, 2, reason, hint).into());
        }
        if let Some(vhost) = &self.vhost {
            // The list of queues would just be empty after a typo.
            let path = format!("/api/queues/{}?page=1&page_size=1", encode(vhost));
            self.client
                .call(&Call::get(PURPOSE, &path, MANAGEMENT))
                .map_err(|error| ObjectName::vhost(vhost).explain(&self.client, error))?;
        }
        Ok(self.refresh.redraw(|| self.view())?)
    }

    /// Fetches only the queues that fit on the screen, so that a refresh stays cheap on a broker with many queues.
    fn view(&self) -> Result<String, CommandError> {
        let rows = live::height().saturating_sub(HEADER_LINES);
        let mut path = format!(
            "/api/warren/queues?page=1&page_size={}&sort={}",
            rows.clamp(1, MAXIMUM_ROWS),
            self.sort.api_name()
        );
        if let Some(vhost) = &self.vhost {
            path += &format!("&vhost={}", encode(vhost));
        }
        let get = |path| Call::get(PURPOSE, path, MANAGEMENT);
        let QueuePage { page, severities } = self.client.fetch(&get(&path))?;
        let overview: Value = self.client.fetch(&get("/api/overview"))?;
        let queues: Vec<_> = page.items.iter().map(|queue| json!(queue)).collect();
        Ok(format!(
            "{}\n{}\n\n{}",
            totals(&overview),
            health(page.total_count as u64, &severities),
            table(COLUMNS, &queues)
        ))
    }
}

fn totals(overview: &Value) -> String {
    let rate = |column: Column<'_>| style(column.cell(overview).unwrap_or_default()).bold();
    let count = |name| style(overview["queue_totals"][name].as_u64().unwrap_or_default()).bold();
    format!(
        "All virtual hosts: {}/s in, {}/s out, {} ready, {} unacked",
        rate(IN_RATE),
        rate(OUT_RATE),
        count(READY.field),
        count(UNACKED.field),
    )
}

fn health(queues: u64, severities: &SeverityCounts) -> String {
    let mut line = plural(queues, "queue");
    for (count, severity) in [
        (severities.critical, "critical"),
        (severities.warning, "warning"),
    ] {
        if count > 0 {
            line += &format!(", {count} {}", coloured_status(severity));
        }
    }
    line
}
