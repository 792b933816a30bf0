//! Compares the section `[restore]` with the one that has filled the volume. A restore never replaces a log, so other settings
//! have no effect.

use serde::{Deserialize, Serialize};
use warren_config::RestoreConfig;

/// The settings that have selected the first moment of a cluster. They are empty if it had no section `[restore]`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct RestoreSettings {
    source: String,
    /// Milliseconds since 1970.
    time: Option<u64>,
    standby: bool,
    /// The id of the demotion in the promotion token.
    demotion: Option<String>,
}

/// The meaning of the current settings for a cluster that has a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The cluster began with their moment.
    Applied,
    /// They ask for another moment. Somebody may only have edited them after the restore, so the cluster keeps serving.
    Ignored,
    /// They ask for a promotion that this cluster has not made. Its clients would get old messages.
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
        // The number before the id changes with a repair of the backup.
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
            // The source may have been a copy of the bucket.
            (Some(used), Some(given)) if used == given => Effect::Applied,
            // The old broker may have returned after a forced swap, and may be demoted now.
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

    /// Returns the settings for a source and `restore`, `waiting`, `forced` or a token.
    fn config(text: &str) -> RestoreConfig {
        let (source, mode) = text.split_once(' ').unwrap();
        RestoreConfig {
            source: source.to_owned(),
            standby: mode != "restore",
            accept_loss: mode == "forced",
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
            ("east forced", "east forced", Effect::Applied),
            ("east 1-a", "east waiting", Effect::Applied),
            ("copy 1-a", "east 2-a", Effect::Applied),
            ("east restore", "west restore", Effect::Ignored),
            ("copy forced", "east forced", Effect::Ignored),
            ("east forced", "east 1-a", Effect::Ignored),
            ("east 1-a", "east forced", Effect::Ignored),
            ("east restore", "east forced", Effect::OldVolume),
            ("east 1-a", "east 1-b", Effect::OldVolume),
            ("east forced", "west 1-a", Effect::OldVolume),
        ] {
            let effect = RestoreSettings::of(&config(used)).effect_of(&config(current));
            assert_eq!(effect, expected, "{used}, then {current}");
        }
    }
}
