//! The OpenMP functions that faiss calls, for a single thread.
//!
//! faiss is compiled without `-fopenmp`, so one thread builds a graph, and the same rows give the same graph. Its locks
//! then protect nothing, and do not justify a library that Apple's compiler lacks.
#pragma once

#ifdef _OPENMP
#error "these locks do nothing, so faiss must be compiled without -fopenmp"
#endif

struct omp_lock_t {};

inline void omp_init_lock(omp_lock_t*) {}
inline void omp_destroy_lock(omp_lock_t*) {}
inline void omp_set_lock(omp_lock_t*) {}
inline void omp_unset_lock(omp_lock_t*) {}
inline void omp_set_num_threads(int) {}
inline int omp_get_max_threads() { return 1; }
inline int omp_get_num_threads() { return 1; }
inline int omp_get_thread_num() { return 0; }
inline int omp_in_parallel() { return 0; }
