//! Compares the current `[restore]` section with the one that filled the volume. A restore never overwrites a log, so
//! changing the settings afterwards has no effect.

use serde::{Deserialize, Serialize};
use warren_config::RestoreConfig;

/// The settings that selected a cluster's initial recovery point. Empty if there was no `[restore]` section.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct RestoreSettings {
    source: String,
    /// Unix time in milliseconds.
    time: Option<u64>,
    standby: bool,
    /// The id of the demotion in the promotion token.
    demotion: Option<String>,
}

/// What the current settings mean for a cluster that already has a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The cluster started from the recovery point that they select.
    Applied,
    /// They select a different recovery point. Someone may just have edited them after the restore, so the cluster
    /// keeps serving.
    Ignored,
    /// They ask for a promotion that this cluster never made, so its clients would get stale messages.
    OldVolume,
}

impl RestoreSettings {
    pub(crate) fn of_command(source: &str, time: Option<u64>) -> Self {
        Self {
            source: source.trim_end_matches('/').to_owned(),
            time,
            ..Self::default()
        }
    }

    pub(crate) fn of(config: &RestoreConfig) -> Self {
        // Ignore the manifest number before the id, because repairing the backup changes it.
        let demotion = config.token().and_then(|token| token.rsplit('-').next());
        Self {
            standby: config.standby,
            demotion: demotion.map(str::to_owned),
            ..Self::of_command(&config.source, config.time_ms())
        }
    }

    pub(crate) fn effect_of(&self, config: &RestoreConfig) -> Effect {
        let wanted = Self::of(config);
        let is_promotion = config.standby && !config.is_waiting();
        if is_promotion && !self.standby {
            return Effect::OldVolume;
        }
        let is_same = self.source == wanted.source && self.time == wanted.time;
        match (&self.demotion, &wanted.demotion) {
            // Don't compare the sources: one may be a replica of the other bucket.
            (Some(used), Some(given)) if used == given => Effect::Applied,
            // The old broker may have come back after a failover and been demoted since.
            (None, Some(_)) if is_same => Effect::Ignored,
            (_, Some(_)) => Effect::OldVolume,
            (Some(_), None) if is_promotion => Effect::Ignored,
            (_, None) if is_same => Effect::Applied,
            (_, None) => Effect::Ignored,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the settings for a source and `restore`, `waiting`, `failover` or a token.
    fn config(text: &str) -> RestoreConfig {
        let (source, mode) = text.split_once(' ').unwrap();
        RestoreConfig {
            source: source.to_owned(),
            standby: mode != "restore",
            accept_loss: mode == "failover",
            promotion_token: if mode.contains('-') {
                mode.to_owned()
            } else {
                String::new()
            },
            ..RestoreConfig::default()
        }
    }

    #[test]
    fn only_a_promotion_that_the_cluster_has_not_made_stops_it() {
        for (used, current, expected) in [
            ("east restore", "east/ restore", Effect::Applied),
            ("east failover", "east failover", Effect::Applied),
            ("east 1-a", "east waiting", Effect::Applied),
            ("copy 1-a", "east 2-a", Effect::Applied),
            ("east restore", "west restore", Effect::Ignored),
            ("copy failover", "east failover", Effect::Ignored),
            ("east failover", "east 1-a", Effect::Ignored),
            ("east 1-a", "east failover", Effect::Ignored),
            ("east restore", "east failover", Effect::OldVolume),
            ("east 1-a", "east 1-b", Effect::OldVolume),
            ("east failover", "west 1-a", Effect::OldVolume),
        ] {
            let effect = RestoreSettings::of(&config(used)).effect_of(&config(current));
            assert_eq!(effect, expected, "{used}, then {current}");
        }
    }
}
