//! Table columns that several commands share.

use crate::table::{CellFormat, Column};

pub(super) const STATE: Column<'_> = Column::new("state").shown_as(CellFormat::Status);
pub(super) const ARGUMENTS: Column<'_> = Column::new("arguments").shown_as(CellFormat::List);
pub(super) const ROUTING_KEY: Column<'_> = Column::named("routing-key", "routing_key");
pub(super) const PREFETCH: Column<'_> = Column::named("prefetch", "prefetch_count");
pub(super) const READY: Column<'_> = Column::named("ready", "messages_ready");
pub(super) const UNACKED: Column<'_> = Column::named("unacked", "messages_unacknowledged");
pub(super) const OLDEST: Column<'_> =
    Column::named("oldest", "oldest_message_age_seconds").shown_as(CellFormat::Seconds);
pub(super) const IN_RATE: Column<'_> = rate("in/s", "message_stats.publish_details.rate");
pub(super) const OUT_RATE: Column<'_> = rate("out/s", "message_stats.deliver_get_details.rate");
pub(super) const ACK_RATE: Column<'_> = rate("ack/s", "message_stats.ack_details.rate");

pub(super) const fn rate(name: &'static str, field: &'static str) -> Column<'static> {
    Column::named(name, field).shown_as(CellFormat::Rate)
}
