# A test's tier follows from its package and its file's build tag. This file only divides the tiers, for those who want less than a
# whole one. docs/internals/testing.md has the commands and their times, and TestTiers holds both files to the code.

# `make test-race` has these. The long part `race` has all packages.
CONCURRENT := ./proxy/... ./mirror/... ./internal/ledger/... ./internal/switchover/... ./internal/zeroloss/journal ./internal/kconn/... \
	./internal/kafka/... ./internal/control ./internal/admin ./internal/turn ./cmd/internal/app/... ./cmd/internal/operate/...

# An area is its packages (area.NAME).
AREAS := mirror groups transactions failover proxy switch ledger detach verbs config docs

area.mirror        := ./mirror ./mirror/internal/engine ./mirror/internal/pipeline ./mirror/internal/destlog ./mirror/internal/chunks ./mirror/internal/produce ./mirror/internal/fault ./mirror/internal/conns ./mirror/internal/fetchsession ./mirror/internal/topics ./mirror/internal/topicadmin ./mirror/internal/topicrules ./mirror/internal/acls ./mirror/internal/entities ./internal/kafka/ratelimit
area.groups        := ./mirror/internal/groups ./internal/ledger/groupreport ./internal/kafka/grouprights ./internal/kafka/groupdelete ./internal/kafka/sharereset
area.transactions  := ./mirror/internal/window ./internal/producers ./proxy/internal/moved
area.failover      := ./epoch ./internal/control ./cmd/internal/operate/monitor ./internal/verdict ./mirror/internal/catchup ./mirror/internal/stops ./mirror/internal/spares
area.proxy         := ./proxy/... ./protocol
area.switch        := ./internal/switchover/... ./internal/sites ./cmd/internal/operate/gates ./internal/waves ./proxy/internal/switched
area.ledger        := ./internal/ledger/... ./mirror/internal/ownership
area.detach        := ./cmd/internal/cli ./cmd/internal/test/leaving
area.verbs         := ./cmd/internal/cli ./cmd/internal/verbs/... ./internal/admin
area.config        := ./internal/config/... ./internal/kafka/... ./internal/kconn/... ./cmd/internal/app/... ./internal/test/logins
area.docs          := ./cmd/internal/test/docs ./internal/gen/...

# The tests with the tag long take hours, so they are cut into parts (long.NAME). Those that no part names run in `rest`. Split a
# part that takes more than 20 minutes.
NAMED_PARTS := mirror brokers versions incidents incidents-again instances groups transactions failover switch sites exactly-once switch-faults crowd apps apps-lost status logins clients holds libraries detach soak source-killed twin-kafka twin-release scale
PARTS       := $(NAMED_PARTS) rest stories race sim sim-sites twin schedules histories fuzz install

long.mirror := TestNewRecordsAndEpochs TestPositionsAndGroups TestListOffsets TestTopicsFollowTheSource TestTopicRules \
	TestWritesRefusedOnMirrorTopics TestForeignWritesAreHidden TestOpenTransaction TestBothCleaners \
	TestRetentionAndPosition TestSO07LogStartFarUp TestSchemaRegistryTopic TestKarapace TestHU01HugeRecord TestTwoThousandPartitions \
	TestOneFailingPartitionOfHundreds TestRO01NewSourceBroker TestTopicLife TestConfigsThroughFailovers TestFirstCopy
long.brokers := TestReadersOutlastTheBroker TestReadersOfAFollower TestReadersOfATieredTopic TestATieredSource \
	TestDestinationComesBackEmpty TestStaticMembersGetTheirFirstRecords TestUncleanElectionOff TestAllReplicas \
	TestE6SupportSwitchedOn TestRebootstrap
long.versions := TestOldSource TestOldSourceEveryKind TestOldSourceUncleanElection TestOldSourceUpgraded \
	TestSourceChangesItsVersion TestUpgradeFromOlderReleases TestUpgradeInMidStep TestUpgradeRollingAndBack TestUpgradeAfterAClaim \
	TestZooKeeperUpgrade TestNewestKafka
long.incidents := TestIncidents TestSourceGone TestDestinationBrokerGone TestKilledInDiscovery \
	TestLinkFlaps TestM19HangingLedgerTransaction TestLostLedger TestH3H4StopLeavesNoRecord
long.incidents-again := TestIncidentsLong
long.instances := TestTwoInstances TestInstances TestInstancesConfiguredDifferently TestCleanRestart TestRollingRestart \
	TestVerdictOfTwoInstances
long.groups := TestGroupsAtFailover TestGroupsFollow TestGroupsWhileCopying TestFourThousandGroups TestGroupsAndBrokers TestGroupsCost \
	TestGroupsAtFailback TestGroupEpochsAfterManyElections TestShareGroupsFollow TestShareConsumersMove TestLifeOfAGroup
long.transactions := TestTransactionsAtAFailover TestAnAbortAfterTheStopIsNotLate TestLargeTransaction TestTransactionsCost \
	TestTransactionsOverFailover TestH9TransactionsOnTheDestination TestStreamsOverAFailover \
	TestStopBehindAnOpenTransaction TestStopEndsTransactionsOnKafka28 TestStreamsPurgesAheadOfItsOutput
long.failover := TestFailbackOfTwoInstallations TestUncleanElection TestFailbackLMO TestCompactedFailback TestFailbackUnderTraffic TestDivergedImport \
	TestStopWithTroubledSource TestLateEndsWithFailback TestLateBelowTheStop TestKilledWhileStopping \
	TestStopWithoutSourceAndBroker TestMove TestW5MoveFromKafka3 TestW2TopicIDsChangeOnlyWhenAsked
long.switch := TestMigrationInOneDirection TestTwoPartsAndTheirConversion TestW16DismissMembersOfEveryKind TestSwitchTakesTheLastCommits \
	TestW13W15SwitchBesideOthers TestW30AForgottenWriterOnKafka TestW30ShareConsumersAndWavesOnKafka TestSwitchWithIdleMarkers \
	TestW5W16ProducersGoOnAndZombiesDont TestFrontRestartsWhileTheStandbyIsDown
long.sites := TestSitesLocalClientsStayLocal TestSitesThePrimaryIsLost \
	TestSitesTheStandbyIsLost TestSitesTheLinkIsCut TestZeroLossOutlivesEachSite TestWithoutZeroLossASiteLosesRecords
long.exactly-once := TestStreamsIsExactThroughLostClusters
long.switch-faults := TestW12W13SwitchWithFaults
long.crowd := TestCrowdW11FromABareSource TestCrowdSourceLost TestCrowdW17BusyProducers TestCrowdOfOtherRoles \
	TestCrowdW9ClosedConnections TestCrowdW9ToANewerKafka TestCrowdW10FewerBrokersAndALateWayBack
long.apps := TestW31APipelineMovesInWavesOnKafka TestApplicationsW5W18W19ThroughSwitches TestAppsAtABroker
long.apps-lost := TestApplicationsW5ThroughLostSources
long.status := TestDrill TestDrillInTrouble TestPrometheus TestPrometheusInOutages TestTroublesThatAreMended \
	TestTroublesThatEndInAFailover TestWhatPeopleDoBesideTheVerbs
long.logins := TestSASLOverTLS TestSecureListener TestOwnMechanismsRenew TestClientsBySASL TestRightsLostAndBack TestClientsKeepTheirIdentity \
	TestACLsOnRealBrokers TestGroupConfigsAndQuotasOnRealBrokers TestRightsAreEnough TestFirstHour TestFirstHourWithBothDirections TestSASLOverKafka TestBrokersWithRules TestKerberos TestLoginsOfKafka TestTicketsWithOrdinaryFiles
long.clients := TestClients TestClientsLong
long.holds := TestAHoldIsASlowFollower
long.libraries := TestLibrariesThroughASwitchAndALostSite TestLibrariesThroughAWave TestLibrariesLoseNothingWithTheirSite \
	TestLoopsOutliveTheirConnections
long.detach := TestClientsGoOn TestSameOffsetsOnKafka TestALevellingIsKilled TestMigrationEndsWithoutLockstep \
	TestRefusals TestEveryOffset TestCrashAtEveryStep TestDisturbedRewrite TestManyPartitions \
	TestGroupsOutOfReach TestStreamsAndConnectGoOn TestRewriteDestroysNothing TestRewriteOfSmallBatches
long.soak := TestSoak
long.source-killed := TestSourceKilledAtRandom
long.twin-kafka := TestTwinOnKafka TestFreshHistoriesOfABinary TestFreshHistoriesOnKafka
long.twin-release := TestFindsTheFaultsOfARelease
long.scale := TestSiegeLong TestFailoverWith5000Partitions TestTenThousandGroups TestIdleWavesCostLittle
