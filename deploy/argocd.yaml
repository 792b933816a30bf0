# Health checks of Argo CD for the kinds of Warren. Add them to its ConfigMap:
#
#   kubectl patch configmap argocd-cm --namespace argocd --type merge --patch-file deploy/argocd.yaml
#
# If the chart installs its sidecar webhook, the operator rotates the caBundle. Ignore it in the chart's Application:
#
#   ignoreDifferences:
#     - group: admissionregistration.k8s.io
#       kind: MutatingWebhookConfiguration
#       jsonPointers: [/webhooks/0/clientConfig/caBundle]
data:
  resource.customizations.health.warrenmq.dev_MessageQueue: &health |
    local status = obj.status or {}
    local conditions = {}
    for _, condition in ipairs(status.conditions or {}) do
      conditions[condition.type] = condition
    end
    local function is_true(name)
      return conditions[name] ~= nil and conditions[name].status == "True"
    end
    if is_true("Paused") then
      return {status = "Suspended", message = conditions.Paused.message}
    end
    if conditions.Ready == nil or status.observedGeneration ~= obj.metadata.generation then
      return {status = "Progressing", message = "the operator has not seen this specification yet"}
    end
    if is_true("Stalled") then
      return {status = "Degraded", message = conditions.Stalled.message}
    end
    if is_true("Degraded") and not is_true("Ready") and not is_true("Available") then
      return {status = "Degraded", message = conditions.Degraded.message}
    end
    return {status = is_true("Ready") and "Healthy" or "Progressing", message = conditions.Ready.message}
  resource.customizations.health.warrenmq.dev_Queue: *health
  resource.customizations.health.warrenmq.dev_QueueAccess: *health
