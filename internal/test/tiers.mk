# A test's tier follows from its package and its file's build tag. This file only divides the tiers, for those who want less than a
# whole one. docs/internals/testing.md has the commands and their times, and TestTiers holds both files to the code.

# `make test-race` has these. The long part `race` has all packages.
CONCURRENT := ./proxy/... ./mirror/... ./cmd/internal/app/... ./cmd/internal/test/gates ./cmd/internal/test/usercheck \
	./internal/control/... ./internal/kafka/... ./internal/ledger/... ./internal/ratelimit/... ./internal/ctxsync \
	./internal/groups/... ./internal/topics/... ./internal/logins/... ./internal/switchover/... \
	./internal/clients/clientcheck ./internal/clients/moved ./internal/detach/fill ./internal/members/seating ./internal/members/seatnote \
	./internal/producers/txnnote ./internal/status/monitor ./internal/waves/routing ./internal/waves/wavenote \
	./internal/zeroloss/held ./internal/zeroloss/journal ./internal/zeroloss/enforcer

# An area is its packages (area.NAME).
AREAS := mirror topics groups failover proxy switch members producers waves zeroloss logins clients status detach repair ledger verbs config docs

area.mirror    := ./mirror ./mirror/internal/engine ./mirror/internal/pipeline ./mirror/internal/txnbuffer ./mirror/internal/destlog \
	./mirror/internal/chunks ./mirror/internal/produce ./mirror/internal/fault ./mirror/internal/conns ./mirror/internal/fetchsession \
	./internal/ratelimit/...
area.topics    := ./internal/topics/... ./mirror/internal/topics ./mirror/internal/topicadmin ./mirror/internal/topicrules \
	./mirror/internal/acls ./mirror/internal/entities
area.groups    := ./internal/groups/... ./mirror/internal/groups
area.failover  := ./epoch ./internal/control ./mirror/internal/failover/... ./mirror/internal/spares
area.proxy     := ./proxy/... ./protocol
area.switch    := ./internal/switchover/... ./proxy/internal/switched ./cmd/internal/test/gates
area.members   := ./internal/members/...
area.producers := ./internal/producers/... ./internal/clients/moved ./proxy/internal/switched
area.waves     := ./internal/waves/... ./proxy/internal/guard
area.zeroloss  := ./internal/zeroloss/... ./mirror/internal/zeroloss/...
area.logins    := ./internal/logins/... ./mirror/internal/logins/... ./internal/test/logins ./cmd/internal/test/usercheck \
	./cmd/internal/test/secrets
area.clients   := ./internal/clients/... ./proxy/internal/clients/... ./cmd/internal/clients/...
area.status    := ./internal/status/... ./mirror/internal/status/...
area.detach    := ./internal/detach/... ./cmd/internal/cli ./cmd/internal/test/leaving
area.repair    := ./internal/repair/...
area.ledger    := ./internal/ledger/... ./mirror/internal/ownership
area.verbs     := ./cmd/internal/cli ./cmd/internal/verbs/... ./internal/control/admin
area.config    := ./internal/config/... ./internal/kafka/... ./cmd/internal/app/...
area.docs      := ./cmd/internal/test/docs ./internal/gen/...

# The tests with the tag long take hours, so they are cut into parts. Each file names its part below its tag, as in "//test:part groups".
# That is no build tag, because the parts of a package share their helpers. Split a part that takes more than 20 minutes.
FILE_PARTS := $(sort $(shell grep -rh --include='*_test.go' '^//test:part ' $(sources) | cut -d ' ' -f 2))
# These parts have their own targets.
OTHER_PARTS := stories race sim sim-sites twin lives schedules histories fuzz install
PARTS := $(FILE_PARTS) $(OTHER_PARTS)
