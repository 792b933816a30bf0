//! Replaces a subscription exchange if its source changed type, or if an application declared it first.

use http::Method;
use serde_json::Value;

use super::{DELAYED_EXCHANGE, Sync, list};
use crate::declarations::desired::Declaration;
use crate::declarations::object::{BrokerObject, SOURCE_VHOST};
use warren_client::BrokerError;
use warren_crds::ObjectReason;

impl Sync<'_> {
    /// Deletes a subscription exchange that has another type or source than its declaration. Returns false if it has to stay, because
    /// it has a binding that `all` would not create again.
    pub(super) async fn delete_outdated_subscription(
        &mut self,
        declaration: &Declaration,
        all: &[Declaration],
    ) -> Result<bool, BrokerError> {
        let Declaration { object, body } = declaration;
        let source = &body["arguments"][SOURCE_VHOST];
        if body["internal"] != true || !source.is_string() {
            return Ok(true);
        }
        let Some(found) = self.read(object).await? else {
            return Ok(true);
        };
        // Compare the source ourselves: the broker would accept the mismatch and then forward nothing.
        let is_current =
            found["arguments"][SOURCE_VHOST] == *source && found["type"] == body["type"];
        // Never delete a delayed exchange, which may hold messages. Let the broker refuse the declaration.
        if is_current || found["type"] == DELAYED_EXCHANGE {
            return Ok(true);
        }
        let path = object.path();
        let bindings = self.get(&format!("{path}/bindings/source")).await?;
        let bindings = list(bindings.unwrap_or_default());
        if let Some(foreign) = bindings.iter().find(|it| !is_declared(it, all)) {
            let message = format!(
                "cannot replace {object} with a subscription of type {}, because an application has bound {} to it: remove that binding",
                body["type"], foreign["destination"]
            );
            self.add_problem(object, ObjectReason::ArgumentsDiffer, message);
            return Ok(false);
        }
        self.call(Method::DELETE, &path, None).await?;
        Ok(true)
    }
}

fn is_declared(binding: &Value, declarations: &[Declaration]) -> bool {
    declarations.iter().any(|declaration| {
        matches!(&declaration.object, BrokerObject::Binding { source, destination, key, .. }
            if binding["source"] == **source && binding["destination"] == **destination && binding["routing_key"] == **key)
    })
}
