//! The C interface to faiss: HNSW for `faiss.rs`, and the fast scan for `ivf/fast_scan.rs`. No exception leaves it.

// One translation unit: headers are parsed once, and the compiler can drop the index types that are never constructed.
#include <faiss/Index.cpp>
#include <faiss/IndexHNSW.cpp>
#include <faiss/impl/AuxIndexStructures.cpp>
#include <faiss/impl/FaissException.cpp>
#include <faiss/impl/HNSW.cpp>
#include <faiss/impl/IDSelector.cpp>
#include <faiss/impl/pq4_fast_scan.cpp>
#include <faiss/impl/pq4_fast_scan_search_1.cpp>
#include <faiss/utils/distances_simd.cpp>
#include <faiss/utils/random.cpp>
#include <faiss/utils/utils.cpp>

#define EXPORT extern "C" __attribute__((used, externally_visible))

namespace docent {

using faiss::idx_t;

// Computes inner products with the stored rows, using faiss's kernels.
struct Products final : faiss::DistanceComputer {
    const float* rows;
    size_t dim;
    const float* query = nullptr;

    Products(const float* rows, size_t dim) : rows(rows), dim(dim) {}

    const float* row(idx_t position) const { return rows + position * dim; }
    void set_query(const float* next) override { query = next; }
    float operator()(idx_t a) override { return faiss::fvec_inner_product(query, row(a), dim); }
    float symmetric_dis(idx_t a, idx_t b) override { return faiss::fvec_inner_product(row(a), row(b), dim); }
    void distances_batch_4(idx_t a, idx_t b, idx_t c, idx_t d, float& to_a, float& to_b, float& to_c, float& to_d) override {
        faiss::fvec_inner_product_batch_4(query, row(a), row(b), row(c), row(d), dim, to_a, to_b, to_c, to_d);
    }
};

// The graph's storage. `IndexFlat` would bring in BLAS and a brute-force search for every metric, which HNSW never calls.
struct Rows final : faiss::Index {
    std::vector<float> values;

    explicit Rows(int dim) : Index(dim, faiss::METRIC_INNER_PRODUCT) {}

    void add(idx_t count, const float* rows) override {
        values.insert(values.end(), rows, rows + count * d);
        ntotal += count;
    }
    void reset() override {
        values.clear();
        ntotal = 0;
    }
    faiss::DistanceComputer* get_distance_computer() const override { return new Products(values.data(), d); }
    void search(idx_t, const float*, idx_t, float*, idx_t*, const faiss::SearchParameters*) const override {
        FAISS_THROW_MSG("rows are searched through their graph");
    }
};

struct Graph {
    // Declared first, so destroyed last: the index points to it.
    Rows rows;
    faiss::IndexHNSW index;

    Graph(int dim, int m) : rows(dim), index(&rows, m) {}
};

// Must match `ExceptionMessage` in faiss.rs.
struct Message {
    char text[512];
};

// Returns false and fills `message` if `work` throws.
template <class Work>
bool attempt(Message* message, Work work) noexcept {
    try {
        work();
        return true;
    } catch (const std::exception& error) {
        snprintf(message->text, sizeof message->text, "%s", error.what());
    } catch (...) {
        snprintf(message->text, sizeof message->text, "unknown exception");
    }
    return false;
}

EXPORT Graph* docent_hnsw_build(
        const float* rows, size_t len, int dim, int m, int ef_construction, int ef_search, Message* message) noexcept {
    std::unique_ptr<Graph> graph;
    bool is_built = attempt(message, [&] {
        graph = std::make_unique<Graph>(dim, m);
        graph->index.hnsw.efConstruction = ef_construction;
        graph->index.hnsw.efSearch = ef_search;
        graph->index.add(len, rows);
    });
    return is_built ? graph.release() : nullptr;
}

EXPORT bool docent_hnsw_search(
        const Graph* graph, const float* query, const uint8_t* allowed, size_t allowed_bytes, int64_t* labels, size_t count,
        Message* message) noexcept {
    return attempt(message, [&] {
        faiss::IDSelectorBitmap selector(allowed_bytes, allowed);
        faiss::SearchParameters filter;
        filter.sel = &selector;
        std::vector<float> scores(count);
        graph->index.search(1, query, count, scores.data(), labels, allowed ? &filter : nullptr);
    });
}

EXPORT void docent_hnsw_free(Graph* graph) noexcept {
    delete graph;
}

// `rows` must be a multiple of 32 and `dim` must be even. faiss throws for no other reason.
EXPORT void docent_fast_scan_pack(const uint8_t* codes, size_t rows, size_t dim, uint8_t* blocks) noexcept {
    faiss::pq4_pack_codes(codes, rows, dim, rows, 32, dim, blocks);
}

// Calls the kernel for one query directly, because `pq4_accumulate_loop` would compile hundreds of its variants.
EXPORT void docent_fast_scan(const uint8_t* blocks, size_t rows, size_t dim, const uint8_t* tables, uint16_t* sums) noexcept {
    faiss::simd_result_handlers::StoreResultHandler handler(sums, rows);
    faiss::accumulate_fixed_blocks<1, 1>(rows, dim, blocks, tables, handler, faiss::DummyScaler());
}

} // namespace docent
