//! A partition's part in the balancer's work: its size for the reports, and the throttle of its move.
//!
//! Only a new replica that is not in sync is throttled. What the partition receives meanwhile is copied on top of the rate.

use odradek_broker_core::replication_quota::InflowCredit;
use odradek_broker_core::usage::LogSample;

use super::*;

/// The leader counts in bytes. A follower sees the inflow only in the high watermark, and counts in offsets.
#[derive(Default)]
pub(super) struct MoveCredit {
    inflow: InflowCredit,
    /// As a follower: the log's end after the last fetch.
    log_end: Option<Offset>,
}

impl PartitionState {
    fn is_balancer_target(&self, replica: BrokerId) -> bool {
        let PartitionRegistration { balance_goal, adding, isr, .. } = &*self.registration;
        balance_goal.is_some() && adding.contains(&replica) && !isr.contains(&replica)
    }
}

impl Partition {
    /// `None` while the log is not open.
    pub fn sample_log(&self, local: BrokerId) -> Option<LogSample> {
        let inner = self.inner.lock();
        let log = inner.log.as_ref()?;
        let leads_durable = matches!(inner.role, Role::Leader(_)) && inner.config.is_durable();
        Some(LogSample {
            directory: log.log_dir().id,
            bytes: log.size_bytes(),
            is_in_sync: inner.registration.isr.contains(&local),
            durable_high_watermark: leads_durable.then(|| log.high_watermark()),
            delete_delay: Duration::from_millis(u64::from(
                u32::try_from(log.config().file_delete_delay_ms).unwrap_or(u32::MAX),
            )),
        })
    }

    /// Whether this replica copies the partition for the balancer.
    pub fn is_balancer_target(&self, replica: BrokerId) -> bool {
        self.is_throttled.load(Ordering::Relaxed) && self.inner.lock().is_balancer_target(replica)
    }

    /// As the leader: the bytes that `replica` may fetch on top of the rate. `None` if its fetches are not the balancer's.
    pub fn move_credit(&self, replica: BrokerId) -> Option<u64> {
        if !self.is_throttled.load(Ordering::Relaxed) {
            return None;
        }
        let mut inner = self.inner.lock();
        if !inner.is_balancer_target(replica) || !matches!(inner.role, Role::Leader(_)) {
            return None;
        }
        let received = inner.appended_bytes.saturating_mul(inner.registration.adding.len() as u64);
        Some(inner.move_credit.get_or_insert_default().inflow.advance(received))
    }

    /// As the leader: the part of a response that counts for the rate.
    pub fn charge_sent(&self, bytes: u64) -> u64 {
        self.inner.lock().move_credit.as_mut().map_or(bytes, |credit| credit.inflow.spend(bytes))
    }

    /// As a follower: the part of the bytes just appended that counts for the rate.
    pub fn charge_fetched(&self, bytes: u64) -> u64 {
        let mut inner = self.inner.lock();
        let Some(log_end) = inner.log.as_ref().map(Log::log_end) else { return bytes };
        let Role::Follower(follower) = inner.role else { return bytes };
        let high_watermark = u64::try_from(follower.leader_high_watermark.0).unwrap_or(0);
        let credit = inner.move_credit.get_or_insert_default();
        credit.inflow.advance(high_watermark);
        let before = credit.log_end.replace(log_end).unwrap_or(log_end);
        match u64::try_from(log_end.0 - before.0) {
            Ok(offsets @ 1..) => bytes.saturating_mul(credit.inflow.spend(offsets)) / offsets,
            _ => bytes,
        }
    }
}
