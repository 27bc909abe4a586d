//! `dunlin backup schedule`

use clap::Args;
use dunlin_api::{DefaultBackups, Exit};
use dunlin_state::model::{BackupPolicy, Schedule};

use crate::commands::{operation, user};
use crate::context::Context;
use crate::failure::Failure;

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
    let nightly = BackupPolicy::nightly();
    let cron = if args.when == "nightly" {
        &nightly.schedule.cron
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
            ..nightly.clone()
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
