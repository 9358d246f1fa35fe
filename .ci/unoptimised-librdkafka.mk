# The build of librdkafka ignores cargo's profile and compiles with -g -O2, which the tests do not need.
# Their make targets name this file in MAKEFILES, so that make reads it before librdkafka's own. The variable CFLAGS
# would also reach the other C libraries, and a change in it would make cargo rebuild all that depends on them.
CFLAGS += -O0 -g0
