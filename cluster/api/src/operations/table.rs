//! The table of operations. [`crate::operations`] explains what is derived from it.
//!
//! An entry lists an operation's name, permission and gRPC methods, followed by its HTTP routes. Its doc comment and
//! the texts of its routes are published in the OpenAPI document and in `docs/reference/api.md`.
//!
//! A permission says whether the operation reads, writes or streams, which roles may use it besides `admin`, whether
//! browsers may, whether it is audited, and whether it needs a key of the cluster.
//!
//! An operation lists a role if one of that role's commands needs it: for example, a restore also applies
//! the schema. An entry without a method or a route is a part of another operation that needs a permission of its own.

use super::{HttpMethod, OperationGroup, Permission, RouteSpec, operations};
use crate::audience::{AudienceResponse, EligibilityCheckUsers};
use crate::cluster::{ChangePlacementRequest, ChangePlacementResponse, Cluster, FinalizeUpgradeResponse};
use crate::collections::{ChangeCollectionRequest, Collection, CreateCollectionRequest, ListCollectionsResponse};
use crate::collector::{BrowserSdkSettings, CollectorBatch, CollectorMessage, CollectorResponse};
use crate::comparisons::{ListComparedUsersResponse, StartComparisonRequest};
use crate::data_quality::DataQualityReport;
use crate::document::OpenApi;
use crate::empty::Empty;
use crate::encoder::{EncoderStatus, SetEncoderRequest};
use crate::events::{DeleteEventsResponse, IngestEventsRequest, IngestEventsResponse, ListUserEventsResponse};
use crate::experiment_plans::ExperimentPlan;
use crate::experiments::{Experiment, ListExperimentsResponse, StartExperimentRequest};
use crate::external_schemas::TrainSettings;
use crate::imports::{ListImportsResponse, UndoImportProgress, UndoImportRequest};
use crate::item_fields::ItemFieldsResponse;
use crate::items::{ChangeItemsRequest, ChangeItemsResponse, Item, ItemChange, ListItemsResponse, PutItemsRequest};
use crate::jobs::{Job, ListJobsResponse};
use crate::join_tokens::ListJoinTokensResponse;
use crate::keys::{Caller, CreateKeyRequest, CreateKeyResponse, ListKeysResponse, RevokeKeyResponse};
use crate::model_uploads::{ImportModelRequest, ModelChunk, ModelUpload, StartModelUploadRequest};
use crate::models::{ActivateModelResponse, ListModelsResponse};
use crate::orders::{IngestOrdersRequest, IngestOrdersResponse, StoredOrder};
use crate::overview::Overview;
use crate::permission::{PUBLIC, read, stream, write};
use crate::purges::{DeleteUserResponse, ErasureReceipt, PurgeStatus};
use crate::ranker_examples::ExamplePage;
use crate::recommendation_store::RecommendationHistory;
use crate::recommendations::{
    ExplainPreviewRequest, Explanation, PreviewRequest, RecommendBatchRequest, RecommendBatchResponse,
    RecommendRequest, RecommendResponse, RecommendRowsRequest,
};
use crate::results::ResultsReport;
use crate::rules::{ListScenariosResponse, Scenario, ScenarioHistory};
use crate::schedules::{ListSchedulesResponse, Schedule, SetScheduleRequest};
use crate::schema::{Schema, SchemaChange};
use crate::studies::{ListStudiesResponse, StartStudyRequest, Study};
use crate::time::Timestamp;
use crate::uploads::{ImportPreview, UploadChunkRequest, UploadProgress, UploadRequest};
use crate::user_export::UserExport;
use crate::user_vectors::{PutUserVectorsRequest, PutUserVectorsResponse};
use crate::users::{
    BlockList, Consent, ListUsersResponse, MergeUserRequest, MergeUserResponse, PutUsersRequest, User, UserChange,
};
use docent_types::ErrorKind::{Conflict, NotFound, Unsupported};
use docent_types::api_key::Role::{
    self, Admin, Catalog, Ingest, Metrics, Operate, PersonalData, Query, Reasons, Train,
};
use docent_types::listing::{DEFAULT_JOBS_PAGE_LIMIT, DEFAULT_PAGE_LIMIT};
use docent_types::request_options::OptionScope;

const VERSION_NOT_LOADED: &str = "The nodes have not loaded that version";
const NO_SUCH_USER: &str = "There is no such user";
const NO_SUCH_ITEM: &str = "There is no such item";
const ITEM_IS_HIDDEN: &str = "The item is taken down, not available yet, or expired";
const NO_SUCH_EVENT: &str = "The user has no such event";
const NO_SUCH_COLLECTION: &str = "There is no such collection";
const NO_SUCH_UPLOAD: &str = "There is no such upload";
const NO_SUCH_JOB: &str = "There is no such job";
const NO_SUCH_SCENARIO: &str = "There is no such scenario";
const IF_REVISION: &str = "Revision that the scenario must have, or 0 if it must not exist. Default: any";
const NO_SUCH_VERSION: &str = "There is no such model version";
const NO_SUCH_EXPERIMENT: &str = "There is no such experiment";
const SESSION_ID: &str = "Instead of `user_id`: the session of a visitor, who is the user `session:ID`";
const STORE_IS_OFF: &str = "The recommendation store is off";
const ONLY_COUNTED: &str = "Send a call that is counted but not stored";
const LIST_NEEDS_OTHER_STATE: &str =
    "The schema does not declare what the request names, or the model version cannot give this kind of list";
const PAGE_OF_ITEMS: &str = "The requested number of items, or all eligible items if there are fewer";

operations! {
    group "events", "Interactions of users with items" {
        /// Stores a batch of events.
        IngestEvents {
            name: "ingest_events",
            permission: write(&[Ingest]).open_to_browsers(),
            rpcs: ["IngestEvents"],
            PostEvents: post("/v1/events", "post_events")
                .summary("Send events")
                .description(
                    "Each event has its own result, and the status is 200 even if some or all are rejected. If all of \
                     them fail with the same overload or outage, the response has that error's status and nothing was \
                     stored. An accepted event is reflected in its user's next recommendations, on any node. A \
                     publishable key or a user token gets no results, and one invalid event fails its whole batch.",
                )
                .body::<IngestEventsRequest>()
                .returns::<IngestEventsResponse>("A result for each event"),
        }
        /// Stores a batch of orders, each of which counts once however often and in whichever way it arrives.
        IngestOrders {
            name: "ingest_orders",
            permission: write(&[Ingest]),
            rpcs: ["IngestOrders"],
            PostOrders: post("/v1/orders", "post_orders")
                .summary("Send orders")
                .description(
                    "Send an order again whenever it changes. Each order has its own result, and an invalid line \
                     rejects its whole order. It is safe to repeat a request.",
                )
                .body::<IngestOrdersRequest>()
                .returns::<IngestOrdersResponse>("A result for each order"),
        }
        /// Reads the lines and refunds of one of a user's orders.
        GetOrder {
            name: "get_order",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: [],
            GetOrder: get("/v1/users/{id}/orders/{order_id}", "get_order")
                .summary("Read an order")
                .description("A guest's order is that of the user `session:ORDER_ID`.")
                .returns::<StoredOrder>("The order")
                .error(NotFound, "The user has no such order"),
        }
        /// Lists a user's events in an arbitrary but stable order.
        ListUserEvents {
            name: "user_events",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: ["ListUserEvents"],
            GetUserEvents: get("/v1/users/{id}/events", "get_user_events")
                .summary("List a user's events")
                .query::<u32>("n", "Events per page, 1 to 10,000. Default: 100")
                .query::<String>("after", "`next` from the previous page")
                .returns::<ListUserEventsResponse>("A page of events; an unknown user has none"),
        }
        /// Deletes events, which then no longer affect recommendations, counts or later training jobs.
        DeleteUserEvents {
            name: "delete_user_events",
            permission: write(&[Ingest, Operate, PersonalData]).restriction(),
            rpcs: ["DeleteUserEvents"],
            DeleteItemEvents: delete("/v1/users/{id}/events", "delete_item_events")
                .summary("Delete a user's events for one item")
                .required_query::<String>("item_id", "Id of the item")
                .returns::<DeleteEventsResponse>("The number of deleted events")
                .error(NotFound, NO_SUCH_EVENT),
            DeleteEvent: delete("/v1/users/{id}/events/{event_id}", "delete_event")
                .summary("Delete one event")
                .description("The event no longer affects recommendations, counts or later training jobs.")
                .returns::<DeleteEventsResponse>("The number of deleted events, which is 1")
                .error(NotFound, NO_SUCH_EVENT),
        }
    }

    group "collector", "Calls of Segment's and RudderStack's SDKs" {
        /// Stores tracked events, sets the attributes of users and merges visitors, from messages in Segment's format.
        Collect {
            name: "collect",
            permission: write(&[Ingest]).open_to_browsers(),
            rpcs: [],
            CollectBatch: collect::<CollectorBatch>("/v1/batch", "collect_batch").summary("Send a batch of calls"),
            CollectTrack: collect::<CollectorMessage>("/v1/track", "collect_track").summary("Send a track call"),
            CollectIdentify: collect::<CollectorMessage>("/v1/identify", "collect_identify")
                .summary("Send an identify call"),
            CollectAlias: collect::<CollectorMessage>("/v1/alias", "collect_alias").summary("Send an alias call"),
            CollectPage: collect::<CollectorMessage>("/v1/page", "collect_page").summary(ONLY_COUNTED),
            CollectScreen: collect::<CollectorMessage>("/v1/screen", "collect_screen").summary(ONLY_COUNTED),
            CollectGroup: collect::<CollectorMessage>("/v1/group", "collect_group").summary(ONLY_COUNTED),
            CollectBatchShort: collect::<CollectorBatch>("/v1/b", "collect_b").summary("The same as `/v1/batch`"),
            CollectTrackShort: collect::<CollectorMessage>("/v1/t", "collect_t").summary("The same as `/v1/track`"),
            CollectIdentifyShort: collect::<CollectorMessage>("/v1/i", "collect_i")
                .summary("The same as `/v1/identify`"),
            CollectAliasShort: collect::<CollectorMessage>("/v1/a", "collect_a").summary("The same as `/v1/alias`"),
            CollectPageShort: collect::<CollectorMessage>("/v1/p", "collect_p").summary("The same as `/v1/page`"),
            CollectScreenShort: collect::<CollectorMessage>("/v1/s", "collect_s").summary("The same as `/v1/screen`"),
            CollectGroupShort: collect::<CollectorMessage>("/v1/g", "collect_g").summary("The same as `/v1/group`"),
        }
        /// Returns the settings that make Segment's browser SDK send its calls to this port.
        GetBrowserSdkSettings {
            name: "get_browser_sdk_settings",
            permission: PUBLIC.open_to_browsers(),
            rpcs: [],
            GetBrowserSdkSettings: get("/v1/projects/{write_key}/settings", "get_browser_sdk_settings")
                .summary("Read the settings of Segment's browser SDK")
                .returns::<BrowserSdkSettings>("The settings"),
        }
    }

    group "users", "Attributes, consent and blocked items of users" {
        /// Creates users or replaces their attributes.
        PutUsers {
            name: "put_users",
            permission: write(&[Ingest, PersonalData]),
            rpcs: ["PutUsers"],
            PutUsers: put("/v1/users", "put_users")
                .summary("Write the attributes of several users")
                .body::<PutUsersRequest>()
                .returns::<Empty>("All profiles are stored"),
            PostUsers: post("/v1/users", "post_users")
                .summary("The same as `PUT`")
                .body::<PutUsersRequest>()
                .returns::<Empty>("All profiles are stored"),
            PutUser: put("/v1/users/{id}", "put_user")
                .summary("Write a user")
                .body::<User>()
                .returns::<Empty>("The user is stored")
                .with_if_match(),
        }
        /// Stores users' vectors for imported item vectors. It skips users who are erased, opted out or merged.
        PutUserVectors {
            name: "put_user_vectors",
            permission: write(&[Train]),
            rpcs: ["PutUserVectors"],
            PutUserVectors: post("/v1/user-vectors", "put_user_vectors")
                .summary("Write the vectors of several users")
                .body::<PutUserVectorsRequest>()
                .returns::<PutUserVectorsResponse>("The vectors are stored, except those of the listed users"),
        }
        /// Reads a user's attributes, consent and blocked items.
        GetUser {
            name: "get_user",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: ["GetUser"],
            GetUser: get("/v1/users/{id}", "get_user")
                .summary("Read a user")
                .returns::<User>("The user")
                .with_etag()
                .error(NotFound, NO_SUCH_USER),
            GetConsent: get("/v1/users/{id}/consent", "get_consent")
                .summary("Read a user's consent")
                .returns::<Consent>("The consent")
                .error(NotFound, NO_SUCH_USER),
            GetBlocks: get("/v1/users/{id}/blocks", "get_blocks")
                .summary("Read a user's blocked items")
                .returns::<BlockList>("The blocked items")
                .error(NotFound, NO_SUCH_USER),
        }
        /// Lists the users in pages.
        ListUsers {
            name: "list_users",
            permission: read(&[Operate, PersonalData]).audit_personal(),
            rpcs: ["ListUsers"],
            ListUsers: get("/v1/users", "list_users")
                .summary("List the users")
                .description(
                    "A user who exists throughout the listing appears exactly once. Erased users are not listed, and \
                     aliases appear only in `merged` of their account. A page may be short without being the last.",
                )
                .with_page_parameters::<DEFAULT_PAGE_LIMIT>()
                .returns::<ListUsersResponse>("A page of users"),
        }
        /// Changes some fields of a user.
        ChangeUser {
            name: "change_user",
            permission: write(&[Ingest, PersonalData]).restriction(),
            rpcs: ["ChangeUser"],
            PatchUser: patch("/v1/users/{id}", "patch_user")
                .summary("Change some fields of a user")
                .description("Concurrent changes are all applied.")
                .body::<UserChange>()
                .returns::<Empty>("The change is stored")
                .with_if_match(),
        }
        /// Performs a `PUT` or `PATCH` of one user that has an `If-Match` header.
        ChangeUserIfRevision {
            name: "change_user_if",
            permission: write(&[Ingest, PersonalData]).restriction(),
            rpcs: [],
        }
        /// Exports everything that is stored about a person, for a data-subject access request.
        ExportUser {
            name: "export_user",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: ["ExportUser"],
            GetUserExport: get("/v1/users/{id}/export", "get_user_export")
                .summary("Export everything about a person")
                .description(
                    "The id may be an alias. If the person has more events than fit on one page, `next_cursor` leads \
                     to the others.",
                )
                .query::<String>("cursor", "`next_cursor` from the previous page")
                .returns::<UserExport>("A page of the export")
                .error(NotFound, NO_SUCH_USER)
                .error(Conflict, "The person was merged or erased after the first page; start again"),
        }
        /// Erases a person under all of their ids.
        DeleteUser {
            name: "delete_user",
            permission: write(&[PersonalData]).audit_personal().restriction(),
            rpcs: ["DeleteUser"],
            DeleteUser: delete("/v1/users/{id}", "delete_user")
                .summary("Erase a user")
                .description(
                    "Removes the attributes, blocks and events of the person under all of their ids, given any one of \
                     them. Events dated before the erasure are rejected. The next purge removes the data from the \
                     disks. Erasing an unknown or erased user succeeds too, so a retry always gets a receipt.",
                )
                .returns::<DeleteUserResponse>("The user is erased")
                .with_if_match(),
        }
        /// Returns where an erased person's data has been purged, and where it may remain.
        GetErasureReceipt {
            name: "get_erasure_receipt",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: ["GetErasureReceipt"],
            GetErasureReceipt: get("/v1/receipts/{receipt_id}", "get_erasure_receipt")
                .summary("Read the receipt of an erasure")
                .returns::<ErasureReceipt>("The receipt")
                .error(NotFound, "This cluster has issued no such receipt"),
        }
        /// Starts a purge, which removes erased and deleted personal data from the files of all nodes.
        StartPurge {
            name: "start_purge",
            permission: write(&[Operate, PersonalData]).for_cluster().audit_admin(),
            rpcs: ["StartPurge"],
            StartPurge: post("/v1/purges", "start_purge")
                .summary("Start a purge")
                .description("The purge runs while the cluster serves. `GET /v1/purges/latest` shows its progress.")
                .returns::<PurgeStatus>("The purge has started"),
        }
        /// Returns the progress of the latest purge.
        GetPurge {
            name: "get_purge",
            permission: read(&[Operate, PersonalData]),
            rpcs: ["GetPurge"],
            GetPurge: get("/v1/purges/latest", "get_purge")
                .summary("Read the latest purge")
                .returns::<PurgeStatus>("The latest purge")
                .error(NotFound, "No purge has started yet"),
        }
        /// Merges an anonymous visitor into a user's account.
        MergeUser {
            name: "merge_user",
            permission: write(&[Ingest, PersonalData]),
            rpcs: ["MergeUser"],
            MergeUser: post("/v1/users/{id}/merge", "merge_user")
                .summary("Merge a visitor into a user")
                .description(
                    "Moves the visitor's events, blocks and opt-outs to the user, with any attributes that the user \
                     lacks. The visitor's id becomes an alias of the user. A merge cannot be undone. Retry after an \
                     error.",
                )
                .body::<MergeUserRequest>()
                .returns::<MergeUserResponse>("The number of moved events")
                .error(
                    Conflict,
                    "Nothing was changed: one of the two is an alias, the visitor has aliases, or the user would \
                     exceed a limit",
                ),
        }
        /// Sets a user's consent flags. A `PUT` or a change of a user that includes consent needs this permission too.
        SetConsent {
            name: "set_consent",
            permission: write(&[PersonalData]).audit_personal().restriction(),
            rpcs: ["SetConsent"],
            PutConsent: put("/v1/users/{id}/consent", "put_consent")
                .summary("Write a user's consent")
                .description("Once this call returns, every node respects the user's opt-outs.")
                .body::<Consent>()
                .returns::<Empty>("The consent is stored"),
        }
        /// Replaces the list of items that are never recommended to a user.
        SetBlocks {
            name: "set_blocks",
            permission: write(&[Ingest, PersonalData]).restriction(),
            rpcs: ["SetBlocks"],
            PutBlocks: put("/v1/users/{id}/blocks", "put_blocks")
                .summary("Replace a user's blocked items")
                .body::<BlockList>()
                .returns::<Empty>("The list is stored"),
        }
    }

    group "items", "The catalog: item metadata, deletion and take-down" {
        /// Creates items or replaces their metadata.
        PutItems {
            name: "put_items",
            permission: write(&[Catalog]),
            rpcs: ["PutItems"],
            PutItems: put("/v1/items", "put_items")
                .summary("Write the metadata of several items")
                .body::<PutItemsRequest>()
                .returns::<Empty>("All items are stored"),
            PostItems: post("/v1/items", "post_items")
                .summary("The same as `PUT`")
                .body::<PutItemsRequest>()
                .returns::<Empty>("All items are stored"),
            PutItem: put("/v1/items/{id}", "put_item")
                .summary("Write the metadata of an item")
                .description(
                    "A new item can be recommended within a second. A deleted item is restored with its event count.",
                )
                .body::<Item>()
                .returns::<Empty>("The item is stored")
                .with_if_match(),
        }
        /// Changes some fields of existing items.
        ChangeItems {
            name: "change_items",
            permission: write(&[Catalog]),
            rpcs: [],
            PatchItems: patch("/v1/items", "patch_items")
                .summary("Change some fields of several items")
                .body::<ChangeItemsRequest>()
                .returns::<ChangeItemsResponse>("The changes are stored, except for items that do not exist"),
            PatchItem: patch("/v1/items/{id}", "patch_item")
                .summary("Change some fields of an item")
                .description("Concurrent changes are all applied.")
                .body::<ItemChange>()
                .returns::<Empty>("The change is stored")
                .with_if_match()
                .error(NotFound, NO_SUCH_ITEM),
        }
        /// Performs a `PUT`, `PATCH` or `DELETE` of one item that has an `If-Match` header.
        WriteItemIfRevision {
            name: "write_item_if",
            permission: write(&[Catalog]),
            rpcs: [],
        }
        /// Reads an item's metadata and status.
        GetItem {
            name: "get_item",
            permission: read(&[Catalog]),
            rpcs: ["GetItem"],
            GetItem: get("/v1/items/{id}", "get_item")
                .summary("Read an item")
                .returns::<Item>("The item")
                .with_etag()
                .error(NotFound, NO_SUCH_ITEM),
        }
        /// Lists the items in pages.
        ListItems {
            name: "list_items",
            permission: read(&[Catalog]),
            rpcs: ["ListItems", "ListItemsByTitle"],
            ListItems: get("/v1/items", "list_items")
                .summary("List the items")
                .description(
                    "An item that exists throughout the listing appears exactly once, even if it is taken down or known \
                     only from events. Deleted items are not listed. A page may be short without being the last.",
                )
                .with_page_parameters::<DEFAULT_PAGE_LIMIT>()
                .query::<String>("prefix", "List only the items whose ids start with this text, sorted by id")
                .query::<String>(
                    "title",
                    "List only the items whose titles have all of these words, best match first. The last word may be \
                     unfinished, and a word of four or more letters may have one typing error. 1 to 256 bytes; not \
                     together with `prefix`",
                )
                .returns::<ListItemsResponse>("A page of items"),
            GetItemFields: get("/v1/item-fields", "get_item_fields")
                .summary("List the categories and attributes that rules can name, with common values")
                .returns::<ItemFieldsResponse>("The fields in a sample of up to 1,000 items"),
        }
        /// Deletes an item.
        DeleteItem {
            name: "delete_item",
            permission: write(&[Catalog]).restriction(),
            rpcs: ["DeleteItem"],
            DeleteItem: delete("/v1/items/{id}", "delete_item")
                .summary("Delete an item")
                .description(
                    "Only a `PUT` recreates the item; events, imports and models do not. Models still read its \
                     categories and short attributes. To remove those too, `PUT` the item without them first.",
                )
                .returns::<Empty>("The item is deleted")
                .with_if_match()
                .error(NotFound, NO_SUCH_ITEM),
        }
        /// Hides an item from all recommendations, or makes it visible again.
        TakeDownItem {
            name: "take_down_item",
            permission: write(&[Catalog]).restriction(),
            rpcs: ["TakeDownItem"],
            TakeDownItem: post("/v1/items/{id}:take-down", "take_down_item")
                .summary("Take an item down")
                .description("Once this call returns, no node recommends the item. Metadata and events are kept.")
                .returns::<Empty>("The item is taken down")
                .error(NotFound, NO_SUCH_ITEM),
            RestoreItem: post("/v1/items/{id}:restore", "restore_item")
                .summary("Restore an item that was taken down")
                .returns::<Empty>("The item can be recommended again")
                .error(NotFound, NO_SUCH_ITEM),
        }
    }

    group "recommendations", "Personalized recommendations, similar items and popular items" {
        /// Recommends items for a user, a basket or a session, or ranks a given list.
        Recommend {
            name: "recommend",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["Recommend"],
            Recommend: post("/v1/recommend", "recommend")
                .summary("Recommend items to a user or a basket, or rank a list")
                .body::<RecommendRequest>()
                .returns::<RecommendResponse>(PAGE_OF_ITEMS)
                .error(Conflict, LIST_NEEDS_OTHER_STATE)
                .error(Unsupported, "A reserved field is set"),
            GetRecommendations: get("/v1/users/{id}/recommendations", "get_recommendations")
                .summary("Recommend items to a user")
                .with_list_parameters()
                .with_user_parameters()
                .returns::<RecommendResponse>(PAGE_OF_ITEMS),
        }
        /// Serves several recommendation requests in one call.
        RecommendBatch {
            name: "recommend_batch",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["RecommendBatch"],
            RecommendBatch: post("/v1/recommend:batch", "recommend_batch")
                .summary("Send several recommendation requests in one call")
                .body::<RecommendBatchRequest>()
                .returns::<RecommendBatchResponse>("A response or an error for each request"),
        }
        /// Serves several lists for one page, without an item twice.
        RecommendRows {
            name: "recommend_rows",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["RecommendRows"],
            RecommendRows: post("/v1/recommend:rows", "recommend_rows")
                .summary("Fill the rows of a page without repeating an item")
                .description(
                    "All rows come from one model version. Each row has its own result, and the status is 200 even if \
                     some or all have failed.",
                )
                .body::<RecommendRowsRequest>()
                .returns::<RecommendBatchResponse>("A response or an error for each row"),
        }
        /// Lists the items that are bought in the same order as an item or a cart.
        BoughtTogether {
            name: "bought_together",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["BoughtTogether"],
            GetBoughtTogetherItems: get("/v1/items/{id}/bought-together", "get_bought_together_items")
                .summary("List the items that are bought together with an item")
                .description("For a cart of several items, use `POST /v1/recommend` with the list `bought_together`.")
                .with_list_parameters()
                .with_user_parameters()
                .query::<String>("user_id", "Id of the user whose blocked and seen items are left out")
                .query::<String>("session_id", SESSION_ID)
                .returns::<RecommendResponse>(PAGE_OF_ITEMS),
        }
        /// Lists the items that a user has bought and may want again.
        BuyAgain {
            name: "buy_again",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["BuyAgain"],
            GetBuyAgainItems: get("/v1/users/{id}/buy-again", "get_buy_again_items")
                .summary("List the items that a user may buy again")
                .with_list_parameters()
                .with_user_parameters()
                .query::<String>("event_types", "Event types that count instead of purchases, separated by commas")
                .returns::<RecommendResponse>(PAGE_OF_ITEMS),
        }
        /// Explains why an item is or is not recommended to a user.
        Explain {
            name: "explain",
            permission: read(&[PersonalData, Reasons]).audit_personal(),
            rpcs: ["Explain"],
            Explain: get("/v1/explain/{user}/{item}", "explain")
                .summary("Explain why an item is or is not in a list")
                .with_list_parameters()
                .with_user_parameters()
                .returns::<Explanation>("The outcome for the item in the list that these parameters produce")
                .error(NotFound, "There is no such item or scenario"),
            ExplainPreview: post("/v1/explain", "explain_preview")
                .summary("Explain why an item is or is not in a preview")
                .body::<ExplainPreviewRequest>()
                .returns::<Explanation>("The outcome for the item in the preview of this request and version")
                .error(NotFound, "There is no such item, scenario or version")
                .error(Conflict, VERSION_NOT_LOADED),
        }
        /// Computes a list with a chosen model version. The list is not stored, and takes no part in experiments.
        PreviewRecommendations {
            name: "preview_recommendations",
            permission: read(&[Catalog, Train, Operate, Reasons]).audit_personal(),
            rpcs: [],
            PreviewRecommendations: post("/v1/recommend:preview", "preview_recommendations")
                .summary("Preview a list, also from a version that is not live")
                .body::<PreviewRequest>()
                .returns::<RecommendResponse>(PAGE_OF_ITEMS)
                .error(NotFound, "There is no such item, scenario or version")
                .error(Conflict, VERSION_NOT_LOADED),
        }
        /// Lets a preview name a user or a model version.
        PreviewUserOrVersion {
            name: "preview_user_or_version",
            permission: read(&[Train, Operate, Reasons]).audit_personal(),
            rpcs: [],
        }
        /// Adds reasons to a user's recommendations, for a request that sets `explain`. They name items from the user's
        /// history. A request that sets `features` needs it too.
        GetReasons { name: "get_reasons", permission: read(&[PersonalData, Reasons]).audit_personal(), rpcs: [], }
        /// Lists the items that are most similar to an item.
        Similar {
            name: "similar",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["Similar"],
            GetSimilarItems: get("/v1/items/{id}/similar", "get_similar_items")
                .summary("List the items most similar to an item")
                .description("The parameters that concern a user need `user_id`.")
                .with_list_parameters()
                .with_user_parameters()
                .query::<String>("user_id", "Id of the user whose taste re-orders the list, and whose blocks apply")
                .query::<String>("session_id", SESSION_ID)
                .returns::<RecommendResponse>(PAGE_OF_ITEMS)
                .error(NotFound, NO_SUCH_ITEM),
        }
        /// Lists items to ask a new user about.
        Onboarding {
            name: "onboarding",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["Onboarding"],
            GetOnboardingItems: get("/v1/onboarding", "get_onboarding_items")
                .summary("List items to ask a new user about")
                .with_list_parameters()
                .query::<String>("user_id", "Id of the user; items that the user has already rated are left out")
                .returns::<RecommendResponse>(PAGE_OF_ITEMS),
        }
        /// Lists the most popular items.
        Popular {
            name: "popular",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["Popular"],
            GetPopularItems: get("/v1/popular", "get_popular_items")
                .summary("List the most popular items")
                .with_list_parameters()
                .with_popularity_parameters()
                .returns::<RecommendResponse>(PAGE_OF_ITEMS),
        }
        /// Lists the items whose likes in a window of time most exceed what their earlier rate predicts.
        Trending {
            name: "trending",
            permission: read(&[Query]).open_to_browsers(),
            rpcs: ["Trending"],
            GetTrendingItems: get("/v1/trending", "get_trending_items")
                .summary("List the items whose likes are rising most")
                .with_list_parameters()
                .with_popularity_parameters()
                .returns::<RecommendResponse>(PAGE_OF_ITEMS),
        }
    }

    group "audiences", "The users who should hear of an item" {
        /// Scans the users for those who should hear of an item.
        Audience {
            name: "audience",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: ["GetAudience"],
            GetAudience: get("/v1/items/{id}/users", "get_audience")
                .summary("List the users who should hear of an item, best first")
                .description(
                    "Users who have liked, disliked or blocked the item, or who refuse recommendations, are left out. \
                     A response without `next_cursor` to a request without `cursor` is the whole result. Otherwise \
                     repeat the request with each `next_cursor`, merge the lists by score, and pass the best users to \
                     `POST /v1/items/{id}/users:check`. A failed request can be repeated on any node.",
                )
                .query::<u32>(
                    "n",
                    "Size of the audience, 1 to 1,000,000. One response has no more than 10,000 users. Default: 100",
                )
                .query::<u32>("scan_ms", "Milliseconds after which the request stops scanning, 1 to 20,000. Default: 10,000")
                .query::<String>("cursor", "`next_cursor` from the previous response, on any node")
                .query::<bool>("pseudonymous", "Whether the response has pseudonyms instead of user ids. Default: false")
                .returns::<AudienceResponse>("The best of the users that this request has read")
                .error(NotFound, "There is no such item, or no model is live")
                .error(Conflict, "The item cannot be recommended now, or the scan's model version has been unloaded"),
        }
        /// Checks which users are still eligible for an item's audience.
        CheckAudience {
            name: "check_audience",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: ["CheckAudience"],
            CheckAudience: post("/v1/items/{id}/users:check", "check_audience")
                .summary("Remove the users who are no longer eligible from an item's audience")
                .body::<EligibilityCheckUsers>()
                .returns::<EligibilityCheckUsers>("The eligible users, in the order and the form of the request")
                .error(NotFound, NO_SUCH_ITEM)
                .error(Conflict, ITEM_IS_HIDDEN),
        }
    }

    group "scenarios", "Business rules that are stored under a name" {
        /// Lists all scenarios.
        ListScenarios {
            name: "list_scenarios",
            permission: read(&[Catalog, Operate, Reasons, PersonalData]),
            rpcs: ["ListScenarios"],
            ListScenarios: get("/v1/scenarios", "list_scenarios")
                .summary("List the scenarios")
                .returns::<ListScenariosResponse>("All scenarios"),
        }
        /// Reads one scenario.
        GetScenario {
            name: "get_scenario",
            permission: read(&[Catalog, Operate]),
            rpcs: [],
            GetScenario: get("/v1/scenarios/{name}", "get_scenario")
                .summary("Read a scenario")
                .returns::<Scenario>("The scenario")
                .error(NotFound, NO_SUCH_SCENARIO),
            GetScenarioHistory: get("/v1/scenarios/{name}/history", "get_scenario_history")
                .summary("List the earlier revisions of a scenario")
                .returns::<ScenarioHistory>("The revisions, also of a scenario that was removed")
                .error(NotFound, NO_SUCH_SCENARIO),
        }
        /// Creates, replaces or removes scenarios.
        ChangeScenarios {
            name: "change_scenarios",
            permission: write(&[Catalog, Operate]).audit_admin(),
            rpcs: ["ChangeScenarios"],
            PutScenario: put("/v1/scenarios/{name}", "put_scenario")
                .summary("Create or replace a scenario")
                .description("Each recommendation follows exactly one revision of its scenario, and names it.")
                .query::<u64>("if_revision", IF_REVISION)
                .body::<Scenario>()
                .returns::<Scenario>("The scenario with its revision")
                .error(Conflict, "The revision differs, there are 100 scenarios, or the collection's metadata is full"),
            DeleteScenario: delete("/v1/scenarios/{name}", "delete_scenario")
                .summary("Remove a scenario")
                .query::<u64>("if_revision", IF_REVISION)
                .returns::<Empty>("The scenario is removed")
                .error(Conflict, "The revision differs, or a running experiment uses the scenario")
                .error(NotFound, NO_SUCH_SCENARIO),
        }
    }

    group "schema", "The meaning of event types, and the types of attributes" {
        /// Reads the schema.
        GetSchema {
            name: "get_schema",
            permission: read(&[Ingest, Query, Catalog, Train, Operate, Reasons, PersonalData]),
            rpcs: ["GetSchema"],
            GetSchema: get("/v1/schema", "get_schema").summary("Read the schema").returns::<Schema>("The schema"),
        }
        /// Replaces the schema.
        ApplySchema {
            name: "apply_schema",
            permission: write(&[Catalog, Operate]).audit_admin(),
            rpcs: ["ApplySchema"],
            PutSchema: put("/v1/schema", "put_schema")
                .summary("Replace the schema")
                .description(
                    "Applies to all events, including older ones, starting with the next recommendation and the next \
                     training job.",
                )
                .body::<Schema>()
                .returns::<SchemaChange>("The changes")
                .error(Conflict, "The schema revision does not match, or the collection's metadata is full"),
        }
        /// Changes retention periods, for a schema that has others than the current one. They decide which events are
        /// deleted.
        ChangeRetention { name: "change_retention", permission: write(&[Operate]).audit_admin(), rpcs: [], }
        /// Changes what the schema lets Docent store about people or show to others, such as the anonymity threshold.
        ChangePrivacySettings {
            name: "change_privacy_settings",
            permission: write(&[Operate]).audit_admin(),
            rpcs: [],
        }
        /// Previews a schema change that has `dry_run` set. It reads all events to count those that are affected.
        ApplySchemaDryRun {
            name: "apply_schema_dry_run",
            permission: read(&[Catalog, Operate]).audit_admin(),
            rpcs: [],
        }
    }

    group "collections", "Independent catalogs in one cluster" {
        /// Creates an empty collection.
        CreateCollection {
            name: "create_collection",
            permission: write(&[Operate]).audit_admin().for_cluster(),
            rpcs: ["CreateCollection"],
            CreateCollection: post("/v1/collections", "create_collection")
                .summary("Create a collection")
                .description("The collection takes writes when the call returns. Repeating the call changes nothing.")
                .body::<CreateCollectionRequest>()
                .returns::<Collection>("The collection")
                .error(Conflict, "A different or a dropped collection has the name, or the cluster cannot take another"),
        }
        /// Lists the collections.
        ListCollections {
            name: "list_collections",
            permission: read(&Role::ALL).for_cluster(),
            rpcs: ["ListCollections"],
            ListCollections: get("/v1/collections", "list_collections")
                .summary("List the collections")
                .returns::<ListCollectionsResponse>("The collections"),
        }
        /// Describes a collection. A collection's key can read only its own.
        GetCollection {
            name: "get_collection",
            permission: read(&Role::ALL),
            rpcs: ["GetCollection"],
            GetCollection: get("/v1/collections/{name}", "get_collection")
                .summary("Read a collection's limits and usage")
                .returns::<Collection>("The collection")
                .error(NotFound, NO_SUCH_COLLECTION),
        }
        /// Changes the limits of a collection.
        SetCollectionLimits {
            name: "set_collection_limits",
            permission: write(&[Operate]).audit_admin().for_cluster(),
            rpcs: ["SetCollectionLimits"],
            PatchCollection: patch("/v1/collections/{name}", "patch_collection")
                .summary("Change a collection's limits")
                .body::<ChangeCollectionRequest>()
                .returns::<Collection>("The collection")
                .error(NotFound, NO_SUCH_COLLECTION)
                .error(Conflict, "The collection is dropped"),
        }
        /// Stops serving a collection at once, and later deletes it with its keys.
        DropCollection {
            name: "drop_collection",
            permission: write(&[Admin]).audit_admin().for_cluster(),
            rpcs: ["DropCollection"],
            DropCollection: delete("/v1/collections/{name}", "drop_collection")
                .summary("Drop a collection")
                .description("Dropping it again can shorten the time until it is deleted, but not extend it.")
                .required_query::<String>("confirm", "The collection's name again")
                .query::<String>("keep", "Time during which the drop can be taken back, `0s` to `30d`. Default: `7d`")
                .returns::<Collection>("The dropped collection")
                .error(NotFound, NO_SUCH_COLLECTION)
                .error(Conflict, "`confirm` is another name, or the collection is `default`"),
        }
        /// Takes a drop back.
        UndropCollection {
            name: "undrop_collection",
            permission: write(&[Admin]).audit_admin().for_cluster(),
            rpcs: ["UndropCollection"],
            UndropCollection: post("/v1/collections/{name}:undrop", "undrop_collection")
                .summary("Take back the drop of a collection")
                .returns::<Collection>("The collection, which serves again")
                .error(NotFound, "There is no such collection, or it has been deleted"),
        }
    }

    group "keys", "API keys" {
        /// Describes the caller's own key, and what it allows.
        GetCaller {
            name: "get_caller",
            permission: read(&Role::ALL),
            rpcs: [],
            GetCaller: get("/v1/caller", "get_caller")
                .summary("Read the caller's roles")
                .returns::<Caller>("The caller's key, roles and operations"),
        }
        /// Creates an API key.
        CreateKey {
            name: "create_key",
            permission: write(&[Admin]).audit_admin(),
            rpcs: ["CreateKey"],
            CreateKey: post("/v1/keys", "create_key")
                .summary("Create an API key")
                .description("The secret is returned only this once. The key works on this node when the call returns.")
                .body::<CreateKeyRequest>()
                .returns::<CreateKeyResponse>("The key and its secret")
                .error(Conflict, "There are already 500 active keys"),
        }
        /// Lists the API keys without their secrets.
        ListKeys {
            name: "list_keys",
            permission: read(&[Admin]).audit_admin(),
            rpcs: ["ListKeys"],
            ListKeys: get("/v1/keys", "list_keys").summary("List the API keys").returns::<ListKeysResponse>("The keys"),
        }
        /// Revokes an API key.
        RevokeKey {
            name: "revoke_key",
            permission: write(&[Admin]).audit_admin().restriction(),
            rpcs: ["RevokeKey"],
            RevokeKey: delete("/v1/keys/{key_id}", "revoke_key")
                .summary("Revoke an API key")
                .description("Within two seconds, every node that reaches the coordinators refuses the key.")
                .returns::<RevokeKeyResponse>("The key is revoked")
                .error(NotFound, "There is no such key")
                .error(Conflict, "The bootstrap key cannot be revoked"),
        }
    }

    group "jobs", "Training jobs" {
        /// Lists the training jobs with their progress.
        ListJobs {
            name: "list_jobs",
            permission: read(&[Train, Operate]),
            rpcs: ["ListJobs"],
            GetJobs: get("/v1/jobs", "get_jobs")
                .summary("List the training jobs")
                .with_page_parameters::<DEFAULT_JOBS_PAGE_LIMIT>()
                .returns::<ListJobsResponse>("A page of jobs, oldest first"),
        }
        /// Reads a training job with its progress.
        GetJob {
            name: "get_job",
            permission: read(&[Train, Operate]),
            rpcs: ["GetJob"],
            GetJob: get("/v1/jobs/{job}", "get_job")
                .summary("Read a training job")
                .returns::<Job>("The job")
                .error(NotFound, NO_SUCH_JOB),
        }
        /// Queues a training job.
        StartTraining {
            name: "start_training",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["StartTraining"],
            StartTraining: post("/v1/jobs", "start_training")
                .summary("Queue a training job")
                .description(
                    "`{}` trains a hybrid with settings derived from the data, or a blend if the data has only ids.",
                )
                .body::<TrainSettings>()
                .returns::<Job>("The queued job")
                .error(Conflict, "The current state of the cluster does not allow it"),
        }
        /// Reads the examples on which a job with `keep_examples` has fitted its ranker.
        ExportExamples {
            name: "export_examples",
            permission: read(&[Train, Operate, PersonalData]).audit_personal(),
            rpcs: ["ExportExamples"],
            ExportExamples: get("/v1/jobs/{job}/examples", "export_examples")
                .summary("Read a page of the ranker's training examples")
                .query::<String>("cursor", "`next_cursor` from the previous page, on any node")
                .query::<bool>("pseudonymous", "Whether the page has pseudonyms instead of user ids. Default: false")
                .returns::<ExamplePage>("Groups of candidates with their features and labels")
                .error(NotFound, NO_SUCH_JOB)
                .error(Conflict, "The job has not succeeded, did not keep its examples, or no longer has them"),
        }
        /// Queues a job that compares candidates on the same held-out events.
        StartComparison {
            name: "start_comparison",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["StartComparison"],
            StartComparison: post("/v1/comparisons", "start_comparison")
                .summary("Compare candidates offline")
                .description("The job leaves no version and changes no schema. Its `comparison` gets the report.")
                .body::<StartComparisonRequest>()
                .returns::<Job>("The queued job")
                .error(Conflict, "A version or an event type does not exist, or an upgrade is not finalized"),
        }
        /// Reads the lists that a comparison's candidates gave single users.
        ListComparedUsers {
            name: "list_compared_users",
            permission: read(&[Train, Operate, PersonalData]).audit_personal(),
            rpcs: ["ListComparedUsers"],
            ListComparedUsers: get("/v1/jobs/{job}/compared-users", "list_compared_users")
                .summary("List a comparison's users, those whose lists changed most first")
                .with_page_parameters::<DEFAULT_PAGE_LIMIT>()
                .query::<bool>("pseudonymous", "Whether the page has pseudonyms instead of user ids. Default: false")
                .returns::<ListComparedUsersResponse>("A page of users with their lists")
                .error(NotFound, NO_SUCH_JOB)
                .error(Conflict, "The job is no comparison, has not succeeded, or no longer has the lists"),
        }
        /// Cancels a queued or running job.
        CancelJob {
            name: "cancel_job",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["CancelJob"],
            CancelJob: post("/v1/jobs/{job}:cancel", "cancel_job")
                .summary("Cancel a training job")
                .returns::<Job>("The cancelled job")
                .error(NotFound, NO_SUCH_JOB)
                .error(Conflict, "The job has already finished"),
        }
    }

    group "schedules", "Recurring training" {
        /// Lists the training schedules.
        ListSchedules {
            name: "list_schedules",
            permission: read(&[Train, Operate, PersonalData]),
            rpcs: ["ListSchedules"],
            GetSchedules: get("/v1/schedules", "get_schedules")
                .summary("List the schedules")
                .returns::<ListSchedulesResponse>("The schedules"),
        }
        /// Creates or replaces a training schedule. Except at the end of a restore, it also needs `start_training`.
        SetSchedule {
            name: "set_schedule",
            permission: write(&[Train, Operate]).audit_admin(),
            rpcs: ["SetSchedule"],
            PutSchedule: put("/v1/schedules/{name}", "put_schedule")
                .summary("Create or replace a schedule")
                .description(
                    "An existing schedule keeps its last job and counts from that job. At most 100 schedules can exist.",
                )
                .body::<SetScheduleRequest>()
                .returns::<Schedule>("The schedule")
                .error(Conflict, "There are already 100 schedules, or the collection's metadata is full"),
        }
        /// Removes a training schedule.
        RemoveSchedule {
            name: "remove_schedule",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["RemoveSchedule"],
            DeleteSchedule: delete("/v1/schedules/{name}", "delete_schedule")
                .summary("Remove a schedule")
                .returns::<Empty>("The schedule queues no more jobs")
                .error(NotFound, "There is no such schedule"),
        }
    }

    group "studies", "Hyperparameter searches" {
        /// Lists the studies with their trials.
        ListStudies {
            name: "list_studies",
            permission: read(&[Train, Operate, PersonalData]),
            rpcs: ["ListStudies"],
            GetStudies: get("/v1/studies", "get_studies")
                .summary("List the studies")
                .returns::<ListStudiesResponse>("The studies"),
        }
        /// Starts a hyperparameter search.
        StartStudy {
            name: "start_study",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["StartStudy"],
            StartStudy: put("/v1/studies/{name}", "start_study")
                .summary("Start a study")
                .description(
                    "Runs the trials one at a time, then trains with the best settings. At most 20 studies can exist.",
                )
                .body::<StartStudyRequest>()
                .returns::<Study>("The study")
                .error(Conflict, "A different study has this name, or there are already 20"),
        }
        /// Removes a study and cancels its running trial.
        RemoveStudy {
            name: "remove_study",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["RemoveStudy"],
            DeleteStudy: delete("/v1/studies/{name}", "delete_study")
                .summary("Remove a study")
                .description("Also cancels the study's running trial.")
                .returns::<Empty>("The study is removed")
                .error(NotFound, "There is no such study"),
        }
    }

    group "models", "Model versions and their activation" {
        /// Lists the model versions with their metrics.
        ListModels {
            name: "list_models",
            permission: read(&[Train, Operate, PersonalData]),
            rpcs: ["ListModels"],
            GetModels: get("/v1/models", "get_models")
                .summary("List the model versions")
                .returns::<ListModelsResponse>("The versions"),
        }
        /// Makes a model version live.
        ActivateModel {
            name: "activate_model",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["ActivateModel"],
            ActivateModel: post("/v1/models/{version}:activate", "activate_model")
                .summary("Make a version live")
                .query::<bool>("force", "Activate the version even if it is worse than the live one. Default: false")
                .query::<u64>("if_live", "Refuse the request unless this version is live. 0 stands for none")
                .returns::<ActivateModelResponse>("The version is live on all nodes")
                .error(NotFound, NO_SUCH_VERSION)
                .error(Conflict, "The version is not staged yet or is worse than the live one, or `if_live` differs"),
        }
        /// Makes the previously live version live again.
        RollbackModel {
            name: "rollback_model",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["RollbackModel"],
            RollbackModel: post("/v1/models:rollback", "roll_back_model")
                .summary("Roll back to the previous live version")
                .description(
                    "No schedule, daily job or job that was already running replaces that version. Automatic updates \
                     resume when you train a model that goes live, or activate a newer version."
                )
                .query::<u64>("if_live", "Refuse the request unless this version is live")
                .query::<u64>("to", "Refuse the request unless this is the version that was live before")
                .returns::<ActivateModelResponse>("The previous version is live on all nodes")
                .error(Conflict, "There is no previous version, the nodes are reloading it, or a named one differs"),
        }
        /// Opens an upload of item vectors, a ranker or an encoder.
        StartModelUpload {
            name: "start_model_upload",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["StartModelUpload"],
            StartModelUpload: post("/v1/model-uploads", "start_model_upload")
                .summary("Start to upload item vectors, a ranker or a text encoder")
                .description(
                    "An upload that no job reads is removed after six idle hours. A collection keeps four, and a \
                     fifth replaces the one that has been idle for longest.",
                )
                .body::<StartModelUploadRequest>()
                .returns::<ModelUpload>("The upload is ready for its chunks")
                .error(Conflict, "Four imports are queued, or the collection's metadata is full"),
        }
        /// Stores one chunk of such an upload.
        PutModelChunk {
            name: "put_model_chunk",
            permission: write(&[Train]),
            rpcs: ["PutModelChunk"],
            PutModelChunk: post("/v1/model-uploads/{upload}/chunks", "put_model_chunk")
                .summary("Store a chunk of an upload")
                .description("Chunks may be sent to any node, in any order and more than once.")
                .body::<ModelChunk>()
                .returns::<Empty>("The chunk is stored")
                .error(NotFound, NO_SUCH_UPLOAD)
                .error(Conflict, "The upload has another chunk at this index, has a job, or would be too large"),
        }
        /// Queues the job that makes a version of an upload.
        ImportModel {
            name: "import_model",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["ImportModel"],
            ImportModel: post("/v1/model-uploads/{upload}:import", "import_model")
                .summary("Queue the job that imports an upload")
                .description("Repeating the request returns the same job, unless that has failed or was cancelled.")
                .body::<ImportModelRequest>()
                .returns::<Job>("The upload's job")
                .error(NotFound, NO_SUCH_UPLOAD)
                .error(Conflict, "A chunk is missing, or a version that the settings name is not stored"),
        }
        /// Shows the text encoder.
        GetEncoder {
            name: "get_encoder",
            permission: read(&[Train, Operate]),
            rpcs: ["GetEncoder"],
            GetEncoder: get("/v1/encoder", "get_encoder")
                .summary("Show the text encoder, and how far it has got")
                .returns::<EncoderStatus>("The state of the encoder"),
        }
        /// Makes an upload the text encoder.
        SetEncoder {
            name: "set_encoder",
            permission: write(&[Admin]).audit_admin(),
            rpcs: ["SetEncoder"],
            PutEncoder: put("/v1/encoder", "put_encoder")
                .summary("Make an upload the text encoder")
                .description(
                    "The upload holds `config.json`, `modules.json`, `sentence_bert_config.json`, \
                     `1_Pooling/config.json`, `tokenizer.json` and `model.safetensors` of a Sentence Transformers \
                     model in that order, each after its length as a little-endian 64-bit number. The node loads the \
                     model before it responds. Items are encoded in the background, and the next job uses their \
                     vectors. Repeating the request changes nothing.",
                )
                .body::<SetEncoderRequest>()
                .returns::<EncoderStatus>("The state of the encoder")
                .error(NotFound, NO_SUCH_UPLOAD)
                .error(Conflict, "A chunk is missing, or the node lacks the memory or the code to run the model"),
        }
        /// Removes the text encoder.
        RemoveEncoder {
            name: "remove_encoder",
            permission: write(&[Admin]).audit_admin(),
            rpcs: ["RemoveEncoder"],
            DeleteEncoder: delete("/v1/encoder", "delete_encoder")
                .summary("Remove the text encoder")
                .description("Later jobs train without it. Stored versions keep theirs.")
                .returns::<EncoderStatus>("The state of the encoder"),
        }
    }

    group "experiments", "Experiments and stored recommendations" {
        /// Divides the users between a control and other arms.
        StartExperiment {
            name: "start_experiment",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["StartExperiment"],
            PostExperiments: post("/v1/experiments", "post_experiments")
                .summary("Start an experiment")
                .description("Repeating the request while the experiment runs changes nothing.")
                .body::<StartExperimentRequest>()
                .returns::<Experiment>("The experiment is running")
                .error(NotFound, "There is no such scenario, version or schedule")
                .error(Conflict, "The name is taken, a running experiment overlaps, or a version is not loaded"),
        }
        /// Estimates how long an experiment would need, and suggests what it should count.
        PlanExperiment {
            name: "plan_experiment",
            permission: read(&[Train]),
            rpcs: ["PlanExperiment"],
            PlanExperiment: post("/v1/experiments:plan", "plan_experiment")
                .summary("Plan an experiment")
                .description("It reads a sample of the users' events. It does not check that the experiment can start.")
                .body::<StartExperimentRequest>()
                .returns::<ExperimentPlan>("The forecast")
                .error(NotFound, NO_SUCH_SCENARIO),
        }
        /// Lists the experiments with their results.
        ListExperiments {
            name: "list_experiments",
            permission: read(&[Train, Operate, PersonalData]),
            rpcs: ["ListExperiments"],
            GetExperiments: get("/v1/experiments", "get_experiments")
                .summary("List the experiments")
                .returns::<ListExperimentsResponse>("The experiments"),
        }
        /// Reports an experiment's results, its verdict and its history.
        GetExperiment {
            name: "get_experiment",
            permission: read(&[Train, Operate, PersonalData]),
            rpcs: ["GetExperiment"],
            GetExperiment: get("/v1/experiments/{name}", "get_experiment")
                .summary("Read an experiment")
                .description("If a shard cannot count, the response has the last recorded figures and a warning.")
                .returns::<Experiment>("The experiment")
                .error(NotFound, NO_SUCH_EXPERIMENT),
        }
        /// Ends an experiment and keeps its results.
        EndExperiment {
            name: "end_experiment",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["EndExperiment"],
            EndExperiment: post("/v1/experiments/{name}/end", "end_experiment")
                .summary("End an experiment")
                .returns::<Experiment>("The experiment has ended")
                .error(NotFound, NO_SUCH_EXPERIMENT),
        }
        /// Gives all users what one arm got. Replacing a scenario also needs the permission to change scenarios.
        RollOutExperiment {
            name: "roll_out_experiment",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["RollOutExperiment"],
            RollOutExperiment: post("/v1/experiments/{name}/roll-out", "roll_out_experiment")
                .summary("Roll out an experiment's winner")
                .description(
                    "In one step, the arm's scenario is copied over the experiment's, its version goes live, and the \
                     experiment ends. Repeating the request changes nothing."
                )
                .query::<String>("arm", "Name of the arm, whatever the verdict is. Default: the winner")
                .query::<String>("if_fingerprint", "Refuse the request unless the arm still has this `fingerprint`")
                .query::<bool>("force", "Roll the arm out even if it has `untested_scenarios`. Default: false")
                .returns::<Experiment>("The arm is rolled out")
                .error(NotFound, "There is no such experiment, arm, scenario or version")
                .error(Conflict, "There is no winner, another arm was rolled out, or this one has changed or cannot be"),
        }
        /// Deletes an ended experiment with its results.
        RemoveExperiment {
            name: "remove_experiment",
            permission: write(&[Train]).audit_admin(),
            rpcs: ["RemoveExperiment"],
            DeleteExperiment: delete("/v1/experiments/{name}", "delete_experiment")
                .summary("Remove an experiment")
                .returns::<Empty>("The experiment is removed")
                .error(NotFound, NO_SUCH_EXPERIMENT)
                .error(Conflict, "The experiment is running"),
        }
        /// Lists the recommendations that a user received, with the events attributed to them.
        GetRecommendationHistory {
            name: "recommendation_history",
            permission: read(&[PersonalData]).audit_personal(),
            rpcs: ["GetRecommendationHistory"],
            GetRecommendationHistory: get("/v1/users/{id}/recommendations/history", "get_recommendation_history")
                .summary("List a user's stored recommendations")
                .query::<u32>("n", "Number of recommendations, 1 to 100. Default: 20")
                .returns::<RecommendationHistory>("The recommendations with their attributed events")
                .error(Conflict, STORE_IS_OFF),
        }
    }

    group "results", "What lists have earned" {
        /// Reports lists, impressions, clicks, orders and revenue by scenario, item and day.
        GetResults {
            name: "get_results",
            permission: read(&[Catalog, Train, Operate]),
            rpcs: ["GetResults"],
            GetResults: get("/v1/results", "get_results")
                .summary("Read what lists have earned")
                .with_results_parameters()
                .returns::<ResultsReport>("The figures, what they attribute, and what is missing"),
            GetResultsCsv: get("/v1/results.csv", "get_results_csv")
                .summary("Download the results as CSV")
                .description("Fails while a shard is missing.")
                .with_results_parameters()
                .returns_csv("The rows, with a header"),
        }
    }

    group "imports", "Bulk imports of files and of exports from other clusters" {
        /// Lists the most recent imports.
        ListImports {
            name: "list_imports",
            permission: read(&[Ingest, Catalog, Operate]),
            rpcs: ["ListImports"],
            GetImports: get("/v1/imports", "get_imports")
                .summary("List the most recent imports")
                .returns::<ListImportsResponse>("The imports"),
        }
        /// Shows how a file would be imported.
        PreviewImport {
            name: "preview_import",
            permission: read(&[Ingest, Catalog]),
            rpcs: [],
            PreviewImport: post("/v1/imports:preview", "preview_import")
                .summary("Preview the import of a file")
                .description(
                    "Reads the first rows as `docent import` does, and stores nothing. A compressed file, XML and a \
                     table whose items span several rows must fit into one request, and may have 32 MiB once \
                     decompressed. If the error's field is `file.size_bytes`, send the file compressed with gzip. \
                     Send the rows of a Parquet file as JSON Lines.",
                )
                .body::<UploadRequest>()
                .returns::<ImportPreview>("How the file is read, and whether it can be imported"),
        }
        /// Starts the import of a file. Events and users need the role `ingest`, and items need `catalog`.
        StartUpload {
            name: "start_upload",
            permission: write(&[Ingest, Catalog]),
            rpcs: [],
            StartUpload: post("/v1/imports:start", "start_upload")
                .summary("Start to import a file")
                .description(
                    "Adds the import to the list, and declares an inferred rating scale if the caller may change the \
                     schema. It stores no rows: pass the chunks that `next` asks for to `POST /v1/imports:upload`.",
                )
                .body::<UploadRequest>()
                .returns::<UploadProgress>("The first chunk to send"),
        }
        /// Imports the rows of one chunk of a file. It needs the same role as starting the upload.
        UploadChunk {
            name: "upload_chunk",
            permission: write(&[Ingest, Catalog]),
            rpcs: [],
            UploadChunk: post("/v1/imports:upload", "upload_chunk")
                .summary("Import the next chunk of a file")
                .description(
                    "After a network error or the status 429, 503 or 504, send the same request again, to any node. \
                     Events that the failed request has stored then count as duplicates.",
                )
                .body::<UploadChunkRequest>()
                .returns::<UploadProgress>("The rows are stored or rejected")
                .error(Conflict, "The cursor is not that of an upload to this cluster; start again"),
        }
        /// Deletes the events that an import added, and reverts its changes to items. Unless it was made by
        /// `docent import items`, this also needs `export_events` and `delete_user_events`.
        UndoImport {
            name: "undo_import",
            permission: write(&[Catalog, Operate]).audit_admin(),
            rpcs: ["UndoImport"],
            UndoImport: post("/v1/imports:undo", "undo_import")
                .summary("Run the next step of undoing an import")
                .description(
                    "Repeat the request with each `next_cursor` until there is none. A step scans at most one shard, \
                     and can be sent again after a failure.",
                )
                .body::<UndoImportRequest>()
                .returns::<UndoImportProgress>("The step is done")
                .error(NotFound, "No import has this number"),
        }
        /// Looks for problems in a sample of the stored events and items.
        GetDataQuality {
            name: "get_data_quality",
            permission: read(&[Train, Operate]),
            rpcs: ["GetDataQuality"],
            GetDataQuality: get("/v1/data-quality", "get_data_quality")
                .summary("List warnings about the stored data")
                .description(
                    "Each call reads up to 1,000 items, and up to 100 events of each of up to 1,000 users. The figures \
                     of what lists have shown cover all items."
                )
                .returns::<DataQualityReport>("The warnings, each with what to do"),
        }
        /// Records the start, the end or the undoing of an import.
        RecordImport { name: "record_import", permission: write(&[Ingest, Catalog, Operate]), rpcs: ["RecordImport"], }
        /// Records that a connector is running or failing, or retires it.
        UpdateConnector {
            name: "update_connector",
            permission: write(&[Ingest, Catalog, Operate]),
            rpcs: ["UpdateConnector"],
        }
        /// Tells an import of orders whether clicks wait for credit and, with `export_items`, reads its items.
        PrepareOrderImport { name: "prepare_order_import", permission: read(&[Ingest]), rpcs: ["PrepareOrderImport"], }
        /// Streams the keys of the lines that a database connector has stored, and removes the named ones.
        ScanConnectorLines {
            name: "scan_connector_lines",
            permission: stream(&[Ingest]),
            rpcs: ["ScanConnectorLines"],
        }
        /// Stores a batch of events that is given as columns. With `is_export`, it also needs `override_consent`.
        IngestEventColumns { name: "ingest_event_columns", permission: write(&[Ingest]), rpcs: ["IngestEventColumns"], }
        /// Stores exported events, even of users who have since opted out. It also needs `override_consent`.
        ImportEvents { name: "import_events", permission: write(&[Ingest]), rpcs: ["ImportEvents"], }
        /// Stores exported users with their consent, blocks and aliases. An opt-out also needs `set_consent`.
        ImportUsers { name: "import_users", permission: write(&[Ingest]), rpcs: ["ImportUsers"], }
        /// Lets an import override an opt-out or an erasure, as `import_events` does, and an import of users that sets
        /// `restore_deleted` or `last_erased_ms`.
        OverrideConsent { name: "override_consent", permission: write(&[PersonalData]).audit_personal(), rpcs: [], }
        /// Stores exported items with their take-down status.
        ImportItems { name: "import_items", permission: write(&[Catalog]), rpcs: ["ImportItems"], }
        /// Applies the erasures of another cluster.
        ImportErasures {
            name: "import_erasures",
            permission: write(&[Operate, PersonalData]).audit_personal().restriction(),
            rpcs: ["ImportErasures"],
        }
        /// Creates items or changes the given fields.
        ImportItemUpdates { name: "import_item_updates", permission: write(&[Catalog]), rpcs: ["ImportItemUpdates"], }
        /// Creates users or changes the given attributes. An opt-out also needs `set_consent`.
        ImportUserUpdates { name: "import_user_updates", permission: write(&[Ingest]), rpcs: ["ImportUserUpdates"], }
        /// Reverts an import's changes to items.
        UndoItemImport {
            name: "undo_item_import",
            permission: write(&[Catalog, Operate]).audit_admin(),
            rpcs: ["UndoItemImport"],
        }
    }

    group "exports", "Streams of all stored data, backups and restores" {
        /// Pins a consistent state of all user shards for exports and backups.
        CreateSnapshot {
            name: "create_snapshot",
            permission: read(&[Train, Operate, PersonalData]),
            rpcs: ["CreateSnapshot"],
        }
        /// Releases a snapshot.
        ReleaseSnapshot {
            name: "release_snapshot",
            permission: read(&[Train, Operate, PersonalData]),
            rpcs: ["ReleaseSnapshot"],
        }
        /// Streams all events, or those of one import.
        ExportEvents {
            name: "export_events",
            permission: stream(&[Train, Operate, PersonalData]).audit_personal(),
            rpcs: ["ExportEvents"],
        }
        /// Streams all users.
        ExportUsers {
            name: "export_users",
            permission: stream(&[Train, Operate, PersonalData]).audit_personal(),
            rpcs: ["ExportUsers"],
        }
        /// Streams all items.
        ExportItems {
            name: "export_items",
            permission: stream(&[Catalog, Train, Operate, PersonalData]),
            rpcs: ["ExportItems"],
        }
        /// Streams the tombstones of erased users.
        ExportErasures {
            name: "export_erasures",
            permission: stream(&[Operate, PersonalData]).audit_personal(),
            rpcs: ["ExportErasures"],
        }
        /// Streams the user or item vectors of a model version.
        ExportVectors {
            name: "export_vectors",
            permission: stream(&[Train, Operate, PersonalData]).audit_personal(),
            rpcs: ["ExportVectors"],
        }
        /// Streams the top items of every user who has not opted out.
        ExportRecommendations {
            name: "export_recommendations",
            permission: stream(&[Train, Operate, PersonalData]).audit_personal(),
            rpcs: ["ExportRecommendations"],
        }
        /// Streams the stored recommendations with their probabilities and events.
        ExportStoredRecommendations {
            name: "export_stored_recommendations",
            permission: stream(&[Train, Operate, PersonalData]).audit_personal(),
            rpcs: ["ExportStoredRecommendations"],
        }
        /// Describes the shards, which a backup records.
        DescribePlacement {
            name: "describe_placement",
            permission: read(&[Ingest, Catalog, Train, Operate, PersonalData]),
            rpcs: ["DescribePlacement"],
        }
        /// Adds the encrypted placement key to the description of the shards, for a request that sets `with_key`.
        GetPlacementKey { name: "get_placement_key", permission: read(&[Operate]).audit_admin(), rpcs: [], }
        /// Streams the complete state of one shard, encrypted.
        BackupShard { name: "backup_shard", permission: stream(&[Operate]).audit_admin(), rpcs: ["BackupShard"], }
        /// Reports how far the restore of a shard has progressed.
        GetRestoreStatus { name: "get_restore_status", permission: read(&[Operate]), rpcs: ["GetRestoreStatus"], }
        /// Writes one chunk of a backup into an empty shard.
        RestoreShard {
            name: "restore_shard",
            permission: write(&[Operate]).for_hosting().audit_admin(),
            rpcs: ["RestoreShard"],
        }
        /// Encrypts a page of a backup's settings.
        SealBackupSettings {
            name: "seal_backup_settings",
            permission: read(&[Operate]).audit_admin(),
            rpcs: ["SealBackupSettings"],
        }
        /// Decrypts a page of a backup's settings, which authenticates its manifest.
        OpenBackupSettings {
            name: "open_backup_settings",
            permission: read(&[Operate]).for_hosting().audit_admin(),
            rpcs: ["OpenBackupSettings"],
        }
        /// Streams the encrypted records of the serving versions, the experiments and the API keys.
        BackupServingState {
            name: "backup_serving_state",
            permission: stream(&[Operate]).audit_admin(),
            rpcs: ["BackupServingState"],
        }
        /// Streams one part of a model version, encrypted.
        BackupModelPart { name: "backup_model_part", permission: stream(&[Operate]), rpcs: ["BackupModelPart"], }
        /// Stores one page of a model part during a restore.
        RestoreModelPart {
            name: "restore_model_part",
            permission: write(&[Operate]).for_hosting(),
            rpcs: ["RestoreModelPart"],
        }
        /// Restores one model version, experiment or API key. A key also needs the permission to create keys.
        RestoreServingState {
            name: "restore_serving_state",
            permission: write(&[Operate]).for_hosting().audit_admin(),
            rpcs: ["RestoreServingState"],
        }
        /// Records that a backup is complete.
        RecordBackup {
            name: "record_backup",
            permission: write(&[Operate]).for_hosting().audit_admin(),
            rpcs: ["RecordBackup"],
        }
        /// Streams the encrypted list of all erasures and opt-outs.
        ExportErasureList {
            name: "export_erasure_list",
            permission: stream(&[Operate, PersonalData]).audit_admin(),
            rpcs: ["ExportErasureList"],
        }
        /// Authenticates the header of an erasure list.
        VerifyErasureList { name: "verify_erasure_list", permission: read(&[Operate]), rpcs: ["VerifyErasureList"], }
        /// Writes one page of an erasure list into the shards of a restore.
        RestoreErasureList {
            name: "restore_erasure_list",
            permission: write(&[Operate]).for_hosting().audit_admin(),
            rpcs: ["RestoreErasureList"],
        }
    }

    group "cluster", "Members, shards and health" {
        /// Reads the members, shards and health problems of the cluster.
        GetCluster {
            name: "get_cluster",
            permission: read(&[Operate]),
            rpcs: ["GetCluster"],
            GetCluster: get("/v1/cluster", "get_cluster")
                .summary("Read the state of the cluster")
                .returns::<Cluster>("The state, as this node knows it"),
        }
        /// Collects the health, the amount of data and the recent traffic of the cluster. It needs no coordinator.
        GetOverview {
            name: "get_overview",
            permission: read(&[Operate]),
            rpcs: [],
            GetOverview: get("/v1/overview", "get_overview")
                .summary("Read the health, size and traffic of the cluster")
                .returns::<Overview>("The figures of the nodes that responded"),
        }
        /// Drains, resumes or removes a node, or moves a replica.
        ChangePlacement {
            name: "change_placement",
            permission: write(&[Operate]).for_hosting().audit_admin(),
            rpcs: ["ChangePlacement"],
            ChangePlacement: post("/v1/placement", "change_placement")
                .summary("Drain, resume or remove a node, move a replica, or split shards")
                .body::<ChangePlacementRequest>()
                .returns::<ChangePlacementResponse>("The resulting moves and splits")
                .error(NotFound, "There is no such node or shard")
                .error(Conflict, "The current placement does not allow it"),
        }
        /// Ends an upgrade, after which the cluster writes the new format.
        FinalizeUpgrade {
            name: "finalize_upgrade",
            permission: write(&[Operate]).for_cluster().audit_admin(),
            rpcs: ["FinalizeUpgrade"],
            FinalizeUpgrade: post("/v1/upgrade:finalize", "finalize_upgrade")
                .summary("Finalize an upgrade")
                .description(
                    "Afterwards no member can return to a binary with an older format. It does nothing if the cluster \
                     already writes the newest format that a member supports.",
                )
                .returns::<FinalizeUpgradeResponse>("The cluster writes this format")
                .error(Conflict, "A member is down or runs an older binary"),
        }
        /// Lists the join tokens that have been used or revoked.
        ListJoinTokens {
            name: "list_join_tokens",
            permission: read(&[Operate]).for_cluster(),
            rpcs: ["ListJoinTokens"],
            GetJoinTokens: get("/v1/join-tokens", "get_join_tokens")
                .summary("List the join tokens")
                .description("Tokens are created offline, so the cluster knows only those that were used or revoked.")
                .returns::<ListJoinTokensResponse>("The tokens"),
        }
        /// Revokes a join token.
        RevokeJoinToken {
            name: "revoke_join_token",
            permission: write(&[Operate]).for_cluster().audit_admin(),
            rpcs: ["RevokeJoinToken"],
            DeleteJoinToken: delete("/v1/join-tokens/{token_id}", "delete_join_token")
                .summary("Revoke a join token")
                .description("This also works before the token's first use. Nodes that it has admitted stay members.")
                .returns::<Empty>("The token admits no further node")
                .error(Conflict, "Too many unused tokens are revoked already"),
        }
        /// Compares the state digests of each shard's replicas.
        VerifyShards { name: "verify_shards", permission: stream(&[Operate]).audit_admin(), rpcs: ["VerifyShards"], }
        /// Reports where the log of each replica ends.
        InspectReplicas {
            name: "inspect_replicas",
            permission: read(&[Operate]).for_hosting(),
            rpcs: ["InspectReplicas"],
        }
        /// Restarts a shard that has lost its quorum from one surviving replica.
        RecoverShard {
            name: "recover_shard",
            permission: write(&[Operate]).for_hosting().audit_admin(),
            rpcs: ["RecoverShard"],
        }
        /// Returns the OpenAPI document.
        GetOpenApi {
            name: "get_openapi",
            permission: read(&Role::ALL),
            rpcs: [],
            GetOpenApi: get("/v1/openapi.json", "get_openapi")
                .summary("Read the OpenAPI document")
                .returns::<OpenApi>("The document"),
        }
        /// Describes the gRPC services through server reflection.
        Reflect { name: "reflect", permission: stream(&Role::ALL), rpcs: [], }
        /// Serves liveness and readiness probes, and the gRPC health service.
        CheckHealth {
            name: "check_health",
            permission: PUBLIC,
            rpcs: [],
            GetHealth: get("/healthz", "get_health")
                .summary("Check whether the process is running")
                .returns_text(200, "The process is running"),
            GetReadiness: get("/readyz", "get_readiness")
                .summary("Check whether the node can serve all requests")
                .returns_text(200, "The node is ready, and another node may be stopped")
                .returns_text(503, "The node is not ready or is draining; a key for `operate` or `metrics` learns why"),
        }
        /// Serves the Prometheus metrics.
        GetMetrics {
            name: "get_metrics",
            permission: read(&[Metrics]).for_cluster(),
            rpcs: [],
            GetMetrics: get("/metrics", "get_metrics")
                .summary("Read the metrics")
                .returns_text(200, "Metrics in the Prometheus text format"),
        }
    }
}

impl RouteSpec {
    /// Adds the query parameters that every list of items accepts.
    fn with_list_parameters(self) -> RouteSpec {
        self.with_request_options(OptionScope::AllLists)
            .query::<Vec<String>>(
                "exclude_ids",
                "Id of an item to exclude; can be repeated while the query is below 64 KiB",
            )
            .query::<String>(
                "scenario",
                "Name of a scenario. Its filter also applies, and its other rules are defaults",
            )
            .query::<String>("cursor", "`cursor` from the previous page")
            .query::<u32>("deadline_ms", "Time limit in milliseconds")
            .query::<bool>("explain", "Adds the reasons for each item. Default: false")
    }

    /// Adds the query parameters that apply only to popular and trending items.
    fn with_popularity_parameters(self) -> RouteSpec {
        self.with_request_options(OptionScope::PopularLists)
            .query::<String>("category", "Category of the items. Default: any")
            .query::<String>("user_id", "Id of the user whose blocked and seen items are left out")
            .query::<String>("session_id", SESSION_ID)
    }

    /// Adds the query parameters that apply only to recommendations for a user.
    fn with_user_parameters(self) -> RouteSpec {
        self.with_request_options(OptionScope::UserLists)
            .query::<String>("context.place", "Latitude and longitude. Any other key of the context is `context.KEY`")
            .query::<Timestamp>("at", "Time for which the model ranks, no more than 366 days ahead. Default: now")
            .query::<bool>("profile", "Adds the milliseconds that each stage took. Default: false")
            .query::<String>("session", "`session` of an earlier response; this response is then at least as fresh")
            .error(Conflict, LIST_NEEDS_OTHER_STATE)
            .error(Unsupported, "A reserved parameter is set")
    }
}

/// Starts the description of a route of the collector whose body is a `T`.
fn collect<T: utoipa::ToSchema>(path: &'static str, id: &'static str) -> RouteSpec {
    post(path, id)
        .description(
            "The key may also be the user name of Basic authentication, or `writeKey` in the body. `Content-Type` is \
             ignored. A message that cannot be used does not fail its request. An overload or an outage gives 429 with \
             `Retry-After`; send the request again, with the same `messageId` for each message.",
        )
        .body::<T>()
        .returns::<CollectorResponse>("Whatever was used is durable")
}

fn get(path: &'static str, id: &'static str) -> RouteSpec {
    RouteSpec::new(HttpMethod::Get, path, id)
}

fn put(path: &'static str, id: &'static str) -> RouteSpec {
    RouteSpec::new(HttpMethod::Put, path, id)
}

fn post(path: &'static str, id: &'static str) -> RouteSpec {
    RouteSpec::new(HttpMethod::Post, path, id)
}

fn patch(path: &'static str, id: &'static str) -> RouteSpec {
    RouteSpec::new(HttpMethod::Patch, path, id)
}

fn delete(path: &'static str, id: &'static str) -> RouteSpec {
    RouteSpec::new(HttpMethod::Delete, path, id)
}
