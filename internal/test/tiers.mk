# A test's tier follows from its package and its file's build tag. This file only divides the tiers, for those who want less than a
# whole one. docs/internals/testing.md has the commands and their times, and TestTiers holds both files to the code.

# `make test-race` has these. The long part `race` has all packages.
CONCURRENT := ./proxy/... ./mirror/... ./internal/ledger/... ./internal/switchover/... ./internal/zeroloss/journal ./internal/zeroloss/keeper ./internal/kconn/... \
	./internal/kafka/... ./internal/control ./internal/admin ./internal/turn ./cmd/internal/app/... ./cmd/internal/operate/... ./cmd/internal/test/gates

# An area is its packages (area.NAME).
AREAS := mirror groups transactions failover proxy switch ledger detach verbs config docs

area.mirror        := ./mirror ./mirror/internal/engine ./mirror/internal/pipeline ./mirror/internal/destlog ./mirror/internal/chunks ./mirror/internal/produce ./mirror/internal/fault ./mirror/internal/conns ./mirror/internal/fetchsession ./mirror/internal/topics ./mirror/internal/topicadmin ./mirror/internal/topicrules ./mirror/internal/acls ./mirror/internal/entities ./internal/kafka/ratelimit
area.groups        := ./mirror/internal/groups ./internal/ledger/groupreport ./internal/kafka/grouprights ./internal/kafka/groupdelete ./internal/kafka/sharereset
area.transactions  := ./mirror/internal/window ./internal/producers ./proxy/internal/moved
area.failover      := ./epoch ./internal/control ./cmd/internal/operate/monitor ./internal/verdict ./mirror/internal/catchup ./mirror/internal/stops ./mirror/internal/spares
area.proxy         := ./proxy/... ./protocol
area.switch        := ./internal/switchover/... ./internal/sites ./internal/seats ./internal/needs ./internal/kafka/regroup ./internal/gates ./cmd/internal/test/gates ./internal/waves ./proxy/internal/switched
area.ledger        := ./internal/ledger/... ./mirror/internal/ownership
area.detach        := ./cmd/internal/cli ./cmd/internal/test/leaving
area.verbs         := ./cmd/internal/cli ./cmd/internal/verbs/... ./internal/admin
area.config        := ./internal/config/... ./internal/kafka/... ./internal/kconn/... ./internal/users ./cmd/internal/app/... ./internal/test/logins ./cmd/internal/test/secrets
area.docs          := ./cmd/internal/test/docs ./internal/gen/...

# The tests with the tag long take hours, so they are cut into parts. Each file names its part below its tag, as in "//test:part groups".
# That is no build tag, because the parts of a package share their helpers. Split a part that takes more than 20 minutes.
FILE_PARTS := $(sort $(shell grep -rh --include='*_test.go' '^//test:part ' $(sources) | cut -d ' ' -f 2))
# These parts have their own targets.
OTHER_PARTS := stories race sim sim-sites twin schedules histories fuzz install
PARTS := $(FILE_PARTS) $(OTHER_PARTS)
