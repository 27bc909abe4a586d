//! `dunlin backup schedule`

use clap::Args;
use dunlin_api::{DefaultBackups, Exit};
use dunlin_state::model::{BackupPolicy, KeepBackups, Schedule};

use crate::commands::{operation, user};
use crate::context::Context;
use crate::failure::Failure;

const KEEP: KeepBackups = KeepBackups {
    last: Some(5),
    hourly: None,
    daily: Some(7),
    weekly: Some(4),
    monthly: Some(6),
    yearly: None,
};

/// Arguments of `dunlin backup schedule`.
#[derive(Debug, Args)]
pub struct ScheduleArgs {
    /// The times as in crontab, 'nightly' for '0 3 * * *', or 'off'
    #[arg(value_name = "WHEN")]
    when: String,
    /// The backup target; by default the one that was added first
    #[arg(long, value_name = "TARGET")]
    to: Option<String>,
    /// The zone of the times, such as Europe/Paris
    #[arg(long, default_value = "UTC", value_name = "ZONE")]
    timezone: String,
}

pub(super) async fn run(args: &ScheduleArgs, context: &mut Context) -> Result<Exit, Failure> {
    let cron = if args.when == "nightly" {
        "0 3 * * *"
    } else {
        &args.when
    };
    let schedule = Schedule {
        cron: cron.to_owned(),
        timezone: args.timezone.clone(),
        ..Schedule::default()
    };
    let request = DefaultBackups {
        policy: (cron != "off").then(|| BackupPolicy {
            schedule,
            to: args.to.clone(),
            keep: KEEP,
            ..BackupPolicy::default()
        }),
    };
    let answer = operation::patient(&context.client)
        .schedule_backups(&request)
        .await?;
    let text = match request.policy {
        None => "Only volumes with a schedule of their own are saved".to_owned(),
        Some(_) => format!(
            "Volumes without a schedule of their own are saved at '{cron}' ({}); the last 5, 7 daily, 4 weekly and 6 monthly backups are kept",
            args.timezone
        ),
    };
    user::report(context, &answer, &text)?;
    Ok(Exit::Ok)
}
