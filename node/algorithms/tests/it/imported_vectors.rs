//! Jobs that turn uploaded vectors into a model, and the searches of such a model.
use crate::fixture::{CLUSTERS, TestDataset, TrainingFixture, job, random_assignment, slot};
use crate::hashes;
use docent_algorithms::channels::imported::ImportedAlgorithm;
use docent_index::{IndexSettings, SearchEngineKind, dot};
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{PartBytes, RetrievalRequest, ServableAlgorithm, ShardItems};
use docent_train::{EvaluationSettings, ImportedFiles, ImportedInput, JobPlan, PartRef, wire};
use docent_types::item::{Item, ItemState};
use docent_types::model_import::{ModelImport, encode_vector_chunk};
use docent_types::quality::imported_vectors::{ITEMS_WITHOUT_VECTOR_METRIC, VECTORS_WITHOUT_ITEM_METRIC};
use docent_types::{ItemId, SLOTS, Slot, SlotRange};
use std::sync::atomic::Ordering;

fn item_id(number: u32) -> ItemId {
    ItemId::new(format!("item-{number}")).unwrap()
}

/// Returns a vector that tells the item's cluster, under noise and a large offset that all items share.
fn vector(number: u32, dim: u16) -> Vec<f32> {
    let mut noise = vec![0; dim.into()];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut noise);
    let mut vector: Vec<f32> = noise.into_iter().map(|byte| 20.0 + f32::from(byte) / 1e3).collect();
    vector[(number % CLUSTERS) as usize % usize::from(dim)] += 1.0;
    vector
}

/// Stores the vectors of the items with these numbers as chunks, and returns the plan that imports them.
fn upload(cluster: &TrainingFixture, numbers: &[u32], dim: u16, settings: &str) -> JobPlan {
    let mut chunks = Vec::new();
    for numbers in numbers.chunks(50) {
        let ids: Vec<ItemId> = numbers.iter().copied().map(item_id).collect();
        let values: Vec<f32> = numbers.iter().flat_map(|number| vector(*number, dim)).collect();
        let bytes = encode_vector_chunk(&ids, &wire::pack_floats(&values), dim, |id| Slot(slot(id))).unwrap();
        let blake3 = *blake3::hash(&bytes).as_bytes();
        chunks.push(PartRef { blake3, bytes: bytes.len() as u64, holders: Vec::new() });
        cluster.parts.lock().unwrap().insert(blake3, bytes);
    }
    let node_count = cluster.checkpoint_stores.len() as u64;
    let mut plan = job(&["algorithm=imported", settings], random_assignment(node_count, 1));
    let rows = numbers.len() as u64;
    let import = ModelImport { id: 1, dim, rows, source: String::new(), trained_until_ms: 0, uploaded_ms: 0 };
    plan.imports.vectors = Some(ImportedInput { import, files: ImportedFiles::Upload(chunks) });
    plan.settings.evaluation = Some(EvaluationSettings::default());
    plan
}

#[tokio::test]
async fn an_import_is_evaluated_and_depends_on_neither_the_workers_nor_the_order_of_rows() {
    let data = TestDataset::planted(300, 120);
    let mut numbers = Vec::from_iter(3..125);
    let single = TrainingFixture::healthy(1, &data);
    let one = single.run(upload(&single, &numbers, 33, "")).await.unwrap();
    numbers.reverse();
    let cluster = TrainingFixture::healthy(3, &data).with_duplicate_requests();
    let many = cluster.run(upload(&cluster, &numbers, 33, "")).await.unwrap();

    assert_eq!((hashes(&one), &one.metrics, &one.reports), (hashes(&many), &many.metrics, &many.reports));
    assert_eq!((one.metrics[ITEMS_WITHOUT_VECTOR_METRIC], one.metrics[VECTORS_WITHOUT_ITEM_METRIC]), (3.0, 5.0));
    assert_eq!(one.metrics["positives"], data.users.iter().map(|user| user.positives.len() as f64).sum::<f64>());
    let mut metrics = one.reports.iter().flat_map(|report| report.named_metrics());
    let (_, recall) = metrics.find(|(name, _)| name == "recall@20").unwrap();
    assert!(recall > 0.9, "a list of 20 should hold the user's whole cluster: {recall}");
}

#[tokio::test]
async fn repeated_ids_foreign_ids_and_too_little_memory_fail_the_job() {
    let repeated = Vec::from_iter((0..60).chain([7]));
    let cases =
        [(&repeated[..], u64::MAX, "\"item-7\""), (&[900], u64::MAX, "none of"), (&[1], 8, "serve the vectors")];
    for (numbers, memory_bytes, message) in cases {
        let cluster = TrainingFixture::healthy(1, &TestDataset::planted(0, 60));
        cluster.limit_memory(1, memory_bytes);
        let error = cluster.run(upload(&cluster, numbers, 4, "")).await.unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[tokio::test]
async fn vectors_of_any_width_are_served_by_their_dot_product_without_any_events() {
    // These items share a virtual worker, so their widest vectors exceed its buffer.
    let numbers = Vec::from_iter((0..).filter(|number| slot(item_id(*number).as_str()) < 64).take(270));
    for (dim, search) in [(1, "search=auto"), (33, "search=approximate"), (1_024, "search=exact")] {
        let cluster = TrainingFixture::healthy(2, &TestDataset::planted(0, 600));
        let mut plan = upload(&cluster, &numbers, dim, search);
        plan.assignment.items.fill(2);
        let result = cluster.run(plan).await.unwrap();
        assert_eq!(cluster.scratch.job_reads.load(Ordering::Relaxed) > 0, dim == 1_024);

        let query: Vec<f32> = vector(0, dim).iter().map(|value| value - 20.1).collect();
        let mut expected = Vec::from_iter(numbers.iter().map(|n| (item_id(*n), dot(&query, &vector(*n, dim)))));
        expected.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));

        // The best item joins the catalog only after the index is built.
        let for_each_item = &|visit: &mut dyn FnMut(&ItemState)| {
            expected[1..].iter().for_each(|(id, _)| visit(&ItemState::new(Item::stub(id.clone()), false)));
            Ok(())
        };
        let slots = SlotRange { first: 0, end: SLOTS };
        let settings = &IndexSettings::default();
        let shard = ShardItems {
            slots: slots.into(),
            engine: SearchEngineKind::Auto,
            settings,
            scratch: None,
            disabled_scoring: &[],
            for_each_item,
        };
        let bytes = cluster.parts.lock().unwrap()[&result.parts[0].blake3].clone();
        let model = ImportedAlgorithm.load(&result.global).unwrap();
        let retriever = model.build_retriever(vec![PartBytes { name: String::new(), bytes }], &shard).unwrap();

        let query = &EncodedQuery::new(&query);
        let request = RetrievalRequest {
            query,
            exclude: &[],
            seen_fingerprints: &[],
            allowed_items: None,
            sufficient_score: None,
        };
        let top_items = || {
            let hits = retriever.search(&[request], 20).swap_remove(0).unwrap();
            Vec::from_iter(hits.iter().map(|hit| (ItemId::new(&hit.id).unwrap(), hit.score)))
        };
        assert_eq!(top_items(), expected[1..21]);
        retriever.unhide_item(expected[0].0.as_str());
        assert_eq!(top_items(), expected[..20]);
    }
}
