version: "2"

run:
  timeout: 20m
  build-tags: [kafka, stories, long, install]

linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - bodyclose
    - copyloopvar
    - depguard
    - durationcheck
    - errname
    - errorlint
    - fatcontext
    - gochecknoinits
    - misspell
    - nilerr
    - nolintlint
    - reassign
    - revive
    - sloglint
    - unconvert
    - unparam
    - usestdlibvars
    - usetesting
    - wastedassign
  settings:
    depguard:
      rules:
        # Imports go one way: cmd -> proxy, mirror -> internal -> epoch, protocol.
        epoch:
          files: ["**/epoch/*.go", "!$test"]
          deny:
            - {pkg: github.com/lockstep-kafka/lockstep, desc: "epoch is pure: it imports nothing of ours"}
            - {pkg: net, desc: "epoch does no I/O"}
            - {pkg: time, desc: "epoch has no clock"}
        protocol:
          files: ["**/protocol/*.go", "!$test"]
          deny:
            - {pkg: github.com/lockstep-kafka/lockstep, desc: "protocol is pure: it imports nothing of ours"}
            - {pkg: net$, desc: "protocol has no sockets"}
        internal:
          files: ["**/internal/**/*.go", "!**/cmd/**", "!**/proxy/**", "!**/mirror/**"]
          deny:
            - {pkg: github.com/lockstep-kafka/lockstep/proxy, desc: "imports go one way"}
            - {pkg: github.com/lockstep-kafka/lockstep/mirror, desc: "imports go one way"}
        sites:
          files: ["**/internal/switchover/sites/*.go", "**/internal/members/seats/*.go", "**/internal/clients/needs/*.go", "!$test"]
          deny:
            - {pkg: github.com/lockstep-kafka/lockstep/internal/ledger, desc: "the switch's rules do no I/O"}
            - {pkg: context, desc: "the switch's rules do no I/O"}
        mirror:
          files: ["**/mirror/*.go", "**/mirror/internal/**/*.go"]
          deny:
            - {pkg: github.com/lockstep-kafka/lockstep/proxy, desc: "imports go one way"}
        proxy:
          files: ["**/proxy/*.go", "**/proxy/internal/**/*.go"]
          deny:
            - {pkg: github.com/lockstep-kafka/lockstep/mirror, desc: "imports go one way"}
        eventloop:
          files: ["**/proxy/internal/eventloop/*.go", "!$test"]
          list-mode: lax
          allow: [github.com/lockstep-kafka/lockstep/internal/kafka/kconn/rawio, github.com/lockstep-kafka/lockstep/internal/network]
          deny:
            - {pkg: github.com/lockstep-kafka/lockstep, desc: "the event loop knows no Kafka"}
            - {pkg: github.com/twmb/franz-go, desc: "the event loop knows no Kafka"}
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    govet:
      enable: [nilness, unusedwrite]
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: exported
          arguments: [disableStutteringCheck]
        - name: context-as-argument
        - name: error-return
        - name: error-strings
        - name: increment-decrement
        - name: indent-error-flow
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: unreachable-code
        - name: unused-parameter
        - name: var-declaration
    sloglint:
      no-mixed-args: true
      static-msg: true
    unparam:
      check-exported: false
  exclusions:
    presets: [std-error-handling]
    rules:
      # Exported names need a comment; how it begins is the author's business (one may stand for a group).
      - {linters: [revive], text: "comment on exported .* should be of the form"}
      # Fakes implement interfaces and helpers take what a test may want next.
      - {path: _test\.go$, linters: [unparam]}
      - {path: _test\.go$, linters: [revive], text: "unused-parameter"}

formatters:
  enable: [gofumpt]
  settings:
    gofumpt:
      module-path: github.com/lockstep-kafka/lockstep

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
