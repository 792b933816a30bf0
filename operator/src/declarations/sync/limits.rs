//! Syncs virtual host limits, removing any that aren't declared.

use http::Method;
use serde_json::json;

use super::Sync;
use crate::declarations::object::BrokerObject;
use warren_client::{BrokerError, encoded};
use warren_crds::{ObjectReason, VhostLimits};

impl Sync<'_> {
    /// Makes the limits of a virtual host match their declaration.
    pub(super) async fn declare_limits(
        &mut self,
        vhost: &str,
        limits: &VhostLimits,
    ) -> Result<(), BrokerError> {
        let list = format!("/api/vhost-limits/{}", encoded(vhost));
        let found = self.call(Method::GET, &list, None).await?.body;
        for (name, value) in limits.by_name() {
            if found[0]["value"][name].as_i64() == value {
                continue;
            }
            let path = format!("{list}/{name}");
            let answer = match value {
                Some(value) => {
                    let body = json!({"value": value});
                    self.call(Method::PUT, &path, Some(&body)).await?
                }
                None => self.call(Method::DELETE, &path, None).await?,
            };
            let object = BrokerObject::Vhost(vhost.to_owned());
            if answer.status.is_success() {
                self.report.written.push(format!("{name} of {object}"));
            } else {
                let message = format!("limit {name}: {}", answer.reason());
                self.add_problem(&object, ObjectReason::Refused, message);
            }
        }
        Ok(())
    }
}
