# Build from the repository's root: docker build -f deploy/Dockerfile -t lockstep .
FROM golang:1.27 AS build
ARG VERSION=dev
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags "-X github.com/lockstep-kafka/lockstep/internal/version.Version=$VERSION" -o /lockstep ./cmd/lockstep
RUN mkdir -p /empty/lockstep

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /lockstep /lockstep
COPY --from=build --chown=65532:65532 /empty /run
USER 65532:65532
ENV PATH=/
WORKDIR /etc/lockstep
ENTRYPOINT ["/lockstep"]
# A new container that shares the network and a volume at /run/lockstep with the old
# one takes its ports over.
CMD ["serve", "--config", "/etc/lockstep/lockstep.yaml", "--handover", "/run/lockstep/handover.sock", "--stay-after-handover"]
