# Shortens the builds of the C libraries that use make. The targets for tests name this file in MAKEFILES, so that make
# reads it before a library's own. The environment variable CFLAGS would reach all C libraries, and a change in it would
# make cargo rebuild all that depends on them.

ifeq ($(CARGO_PKG_NAME),tikv-jemalloc-sys)
# jemalloc builds two archives, of which Rust links only the position-independent one. This leaves the other empty.
override C_OBJS :=
else
# librdkafka ignores cargo's profile and compiles with -g -O2, which the tests do not need.
CFLAGS += -O0 -g0
endif
