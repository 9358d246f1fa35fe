//! Tests of uploads, and of the jobs and schedules that follow an import.

use super::*;
use crate::metadata::property_tests::{MetadataFixture, trained_model};
use crate::metadata::{CoordinatorCommand, CoordinatorOutcome, JobAttempt};
use docent_types::metadata::{JobState, ModelState, TrainingJob};
use docent_types::model_import::{MAX_RANKER_FILE_BYTES, UploadedChunk};
use docent_types::schedule::TrainingSchedule;
use docent_types::training::SettingValue;
use docent_types::{ErrorKind, NodeId};

fn change(log: &mut MetadataFixture, change: ModelUploadChange) -> CoordinatorOutcome {
    let now_ms = log.index as i64;
    log.apply(CoordinatorCommand::ChangeModelUploads { change, now_ms })
}

fn start(id: u64) -> ModelUploadChange {
    ModelUploadChange::Start { kind: ModelImportKind::Ranker, import: ModelImport { id, ..ModelImport::default() } }
}

fn add_chunk(index: u32, bytes: usize) -> ModelUploadChange {
    ModelUploadChange::AddChunk {
        upload: 1,
        index,
        chunk: UploadedChunk { hash: [0; 32], bytes: bytes as u64, rows: 0 },
    }
}

fn queue(chunk_count: u32) -> ModelUploadChange {
    ModelUploadChange::QueueJob { upload: 1, chunk_count, settings: Box::default() }
}

fn with_one_chunk() -> MetadataFixture {
    let mut log = MetadataFixture::with_collections(2, 0);
    change(&mut log, start(1)).unwrap();
    change(&mut log, add_chunk(0, 10)).unwrap();
    log
}

fn last_job(log: &MetadataFixture) -> &TrainingJob {
    log.collection().jobs.values().next_back().unwrap()
}

fn stage_last_job(log: &mut MetadataFixture) -> u64 {
    let attempt = JobAttempt { job: last_job(log).id, epoch: 1, driver: NodeId(101) };
    log.expect_ok(CoordinatorCommand::AssignJob { job: attempt.job, epoch: 1, driver: attempt.driver });
    log.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained: trained_model(), now_ms: 0 });
    let version = last_job(log).version.unwrap();
    log.expect_ok(CoordinatorCommand::Stage(version));
    version
}

fn with_staged_import() -> MetadataFixture {
    let mut log = with_one_chunk();
    change(&mut log, queue(1)).unwrap();
    stage_last_job(&mut log);
    log
}

fn queue_scheduled(log: &mut MetadataFixture, ranker_from: Option<u64>) {
    let mut settings = TrainSettings::default();
    settings.algorithm.values.extend(ranker_from.map(|version| ("ranker_from".into(), SettingValue::Integer(version))));
    let schedule = TrainingSchedule { name: "nightly".into(), settings, every_ms: None, after_events: Some(1) };
    log.expect_ok(CoordinatorCommand::SetSchedule { schedule, now_ms: 0 });
    let run = log.collection().schedules["nightly"].runs + 1;
    log.expect_ok(CoordinatorCommand::QueueScheduledJob { name: "nightly".into(), run, now_ms: 0, events: None });
}

#[test]
fn only_a_complete_upload_is_imported_and_only_once() {
    let mut log = with_one_chunk();
    change(&mut log, add_chunk(2, 10)).unwrap();
    for refused in [add_chunk(0, 11), add_chunk(1, MAX_RANKER_FILE_BYTES), queue(1), queue(2), queue(3)] {
        assert_eq!(change(&mut log, refused).unwrap_err().kind, ErrorKind::Conflict);
    }
    for accepted in [add_chunk(1, 10), start(1), queue(3), add_chunk(1, 10), queue(3)] {
        change(&mut log, accepted).unwrap();
    }
    assert!(change(&mut log, add_chunk(3, 10)).is_err());
    stage_last_job(&mut log);
    change(&mut log, queue(3)).unwrap();
    assert_eq!((log.collection().jobs.len(), log.collection().model_uploads.len()), (1, 0));
}

#[test]
fn an_upload_is_displaced_or_expires_only_without_a_job() {
    let mut log = with_one_chunk();
    change(&mut log, queue(1)).unwrap();
    for id in 2..=5 {
        change(&mut log, start(id)).unwrap();
    }
    assert!(expired_uploads(log.collection(), 3_600_000).is_empty());
    assert_eq!(expired_uploads(log.collection(), i64::MAX), [3, 4, 5]);
    log.expect_ok(CoordinatorCommand::CancelJob(1));
    assert_eq!(expired_uploads(log.collection(), i64::MAX), [1, 3, 4, 5]);
}

#[test]
fn a_schedule_does_not_undo_an_import_but_a_manual_job_may() {
    let mut log = with_staged_import();
    log.expect_ok(CoordinatorCommand::AutoActivate(1));
    for ranker_from in [None, Some(1)] {
        queue_scheduled(&mut log, ranker_from);
        stage_last_job(&mut log);
    }
    log.train(TrainSettings::default());
    let held_back = |version| log.collection().held_back_reason(&log.collection().models[&version]);
    assert!(held_back(2).unwrap().contains("ranker_from = 1"));
    assert_eq!([held_back(3), held_back(4)], [None, None]);
}

#[test]
fn a_schedule_keeps_an_import_after_its_version_is_gone() {
    let mut log = with_staged_import();
    for carrier in 1..5 {
        queue_scheduled(&mut log, Some(1));
        log.expect_ok(CoordinatorCommand::RetireOldVersions { staged_max: 0, records_max: 0 });
        assert_eq!(log.collection().models[&carrier].state, ModelState::Staged);
        assert!(last_job(&log).settings.imports.ranker.is_some());
        stage_last_job(&mut log);
    }
    assert!(!log.collection().models.contains_key(&1));
    queue_scheduled(&mut log, Some(99));
    assert_eq!(last_job(&log).state, JobState::Failed);
}
