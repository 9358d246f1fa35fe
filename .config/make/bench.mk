# Measurements beyond `make quality` and `make bench`.

.PHONY: ablation bench-scale soak time-lapse

ablation: programs ## What quality loses without each scoring term and optional channel; takes hours in full. ARGS=--help
	target/release/docent-bench ablation $(ARGS)

bench-scale: ## What more nodes and shards do to capacity and to the cost of a page view; needs wrk. ARGS=--help
	@bench/run scale-out $(ARGS)

soak: programs ## 30 minutes of steady load: memory, descriptors and disk of every member, charted and checked for growth. ARGS="--minutes 5"
	target/release/docent-bench soak $(ARGS)

time-lapse: programs ## 400 days of anonymous traffic with the defaults: users and backups must level off. ARGS="--visitors 30"
	BINARIES=target/release bench/run time-lapse $(ARGS)
