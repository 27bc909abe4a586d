//! HorizontalPodAutoscalers.

use dunlin_state::model::{Aim, Autoscale, Metric};

use crate::objects::Object;
use crate::workload::Workload;

pub(crate) fn read(object: &Object<'_>, workloads: &mut [Workload<'_>]) {
    let spec = object.spec();
    let name = spec.at("scaleTargetRef.name").required();
    let Some(workload) = workloads
        .iter_mut()
        .find(|one| one.service.written.name == name.str())
    else {
        return name.lacks(
            format!("the manifests have no workload '{:.64}'", name.str()),
            "deploy all files of the application together",
        );
    };
    let mut autoscale = Autoscale {
        min: spec.get("minReplicas").number().unwrap_or(1),
        max: spec.get("maxReplicas").required().number().unwrap_or(1),
        up_window_ms: spec
            .at("behavior.scaleUp.stabilizationWindowSeconds")
            .millis()
            .unwrap_or(0),
        down_window_ms: spec
            .at("behavior.scaleDown.stabilizationWindowSeconds")
            .millis(),
        ..Autoscale::default()
    };
    for field in spec.get("metrics").list() {
        field.get("type").choice(["Resource"]);
        let value = field.at("resource.target.averageValue");
        let (metric, each) = match field.at("resource.name").choice(["cpu", "memory"]) {
            "cpu" => (Metric::Cpu, value.thousandths()),
            _ => (Metric::Memory, value.bytes()),
        };
        let aim = each.map(Aim::Each).or_else(|| {
            field
                .at("resource.target.averageUtilization")
                .required()
                .number()
                .map(Aim::Percent)
        });
        autoscale.targets.extend(aim.map(|aim| (metric, aim)));
    }
    if autoscale.targets.is_empty() {
        autoscale.targets.insert(
            Metric::Cpu,
            Aim::Percent(
                spec.get("targetCPUUtilizationPercentage")
                    .number()
                    .unwrap_or(80),
            ),
        );
    }
    workload.service.spec.autoscale = Some(Box::new(autoscale));
}
