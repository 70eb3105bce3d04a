//go:build unix

package stores

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/chubbygo/chubby/fence"
)

// A register has the two functions that a row of the page's table describes.
type register[Version any] struct {
	get func(context.Context) ([]byte, Version, error)
	put func(context.Context, []byte, Version) (Version, error)
}

func (r register[Version]) list(t *testing.T) list {
	return list{
		lead: func(ctx context.Context, token fence.Sequencer) ([]string, func(string) error, error) {
			jobs, write, err := takeOver[[]string](ctx, token, r.get, r.put)
			if err != nil {
				return nil, nil, err
			}
			return slices.Clone(jobs), func(job string) error {
				jobs = append(jobs, job)
				return write(ctx, jobs)
			}, nil
		},
		jobs: func() []string {
			var record Record[[]string]
			body, _, err := r.get(t.Context())
			if must(t, err); body != nil {
				must(t, json.Unmarshal(body, &record))
			}
			return record.Value
		},
		repair: func(refusal error) {
			var record Record[json.RawMessage]
			body, version, err := r.get(t.Context())
			must(t, err)
			must(t, json.Unmarshal(body, &record))
			_, record.Token, _ = strings.Cut(refusal.Error(), "ours ")
			body, err = json.Marshal(record)
			must(t, err)
			_, err = r.put(t.Context(), body, version)
			must(t, err)
		},
	}
}

// awaitReady waits until a read and a write succeed. A new stream or bucket can lack responders for a moment.
func (r register[Version]) awaitReady(t *testing.T) {
	await(t, func(ctx context.Context) error {
		_, version, err := r.get(ctx)
		if err == nil {
			_, err = r.put(ctx, []byte("ready"), version)
		}
		return err
	})
}

func streamRegister(js jetstream.JetStream, stream jetstream.Stream, subject string) register[uint64] {
	return register[uint64]{
		func(ctx context.Context) ([]byte, uint64, error) {
			m, err := stream.GetLastMsgForSubject(ctx, subject)
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				return nil, 0, nil
			} else if err != nil {
				return nil, 0, err
			}
			return append([]byte{}, m.Data...), m.Sequence, nil // the Data of an empty message is nil
		},
		func(ctx context.Context, body []byte, sequence uint64) (uint64, error) {
			ack, err := js.Publish(ctx, subject, body, jetstream.WithExpectLastSequencePerSubject(sequence))
			if err != nil {
				return 0, err
			}
			return ack.Sequence, nil
		},
	}
}

func bucketRegister(kv jetstream.KeyValue, key string) register[uint64] {
	return register[uint64]{
		func(ctx context.Context) ([]byte, uint64, error) {
			entry, err := kv.Get(ctx, key)
			if errors.Is(err, jetstream.ErrKeyNotFound) {
				return nil, 0, nil
			} else if err != nil {
				return nil, 0, err
			}
			return entry.Value(), entry.Revision(), nil
		},
		func(ctx context.Context, body []byte, revision uint64) (uint64, error) {
			if revision == 0 {
				return kv.Create(ctx, key, body) // unlike Update, it also works after a deletion
			}
			return kv.Update(ctx, key, body, revision)
		},
	}
}

func s3Register(client *s3.Client, key string) register[*string] {
	return register[*string]{
		func(ctx context.Context) ([]byte, *string, error) {
			out, err := client.GetObject(ctx, &s3.GetObjectInput{Bucket: aws.String("jobs"), Key: &key})
			if errors.As(err, new(*types.NoSuchKey)) {
				return nil, nil, nil
			} else if err != nil {
				return nil, nil, err
			}
			defer out.Body.Close()
			body, err := io.ReadAll(out.Body)
			return body, out.ETag, err
		},
		func(ctx context.Context, body []byte, etag *string) (*string, error) {
			in := &s3.PutObjectInput{Bucket: aws.String("jobs"), Key: &key, Body: bytes.NewReader(body), IfMatch: etag}
			if etag == nil {
				in.IfNoneMatch = aws.String("*")
			}
			out, err := client.PutObject(ctx, in)
			if err != nil {
				return nil, err
			}
			return out.ETag, nil
		},
	}
}

// startNATS starts a cluster of three servers.
func startNATS(t *testing.T, n *network) (js jetstream.JetStream, all []*server.Server) {
	need(t, "nats")
	routes := freePorts(t, 3)
	for i := range routes {
		o := &server.Options{ServerName: routes[i], Host: "127.0.0.1", Port: -1, NoSigs: true, JetStream: true, StoreDir: t.TempDir()}
		o.Cluster.Name, o.Cluster.Host = "jobs", "127.0.0.1"
		o.Cluster.Port, _ = strconv.Atoi(routes[i])
		for _, port := range routes {
			o.Routes = append(o.Routes, &url.URL{Scheme: "nats", Host: "127.0.0.1:" + port})
		}
		s, err := server.NewServer(o)
		must(t, err)
		s.Start()
		t.Cleanup(s.Shutdown)
		if all = append(all, s); !s.ReadyForConnections(time.Minute) {
			t.Fatal("NATS has not started")
		}
	}
	conn, err := nats.Connect(all[0].ClientURL(), nats.SetCustomDialer(n))
	must(t, err)
	t.Cleanup(conn.Close)
	js, err = jetstream.New(conn)
	must(t, err)
	return js, all
}

func createStream(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig) (stream jetstream.Stream) {
	config.Subjects, config.Replicas = []string{config.Name + ".*"}, 3
	await(t, func(ctx context.Context) (err error) {
		stream, err = js.CreateStream(ctx, config)
		return err
	})
	return stream
}

func TestJetStream(t *testing.T) {
	t.Parallel()
	n := new(network)
	js, _ := startNATS(t, n)
	stream := createStream(t, js, jetstream.StreamConfig{Name: "events"})
	t.Run("stream", func(t *testing.T) {
		streamRegister(js, stream, "events.ready").awaitReady(t)
		testFaults(t, n, func(t *testing.T) list { return streamRegister(js, stream, "events."+rand.Text()).list(t) })
	})
	t.Run("bucket", func(t *testing.T) {
		// With more replicas, a follower could answer the reads with which the cases check the store.
		kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "jobs"})
		must(t, err)
		bucketRegister(kv, "ready").awaitReady(t)
		testFaults(t, n, func(t *testing.T) list { return bucketRegister(kv, rand.Text()).list(t) })
	})
	t.Run("other messages are not taken for a missing record", func(t *testing.T) {
		l := streamRegister(js, stream, "events.old").list(t)
		for _, body := range []string{`{"offset": 42}`, ""} {
			_, err := js.Publish(t.Context(), "events.old", []byte(body))
			must(t, err)
			if _, _, err := l.lead(t.Context(), grant(epoch, 1)); !errors.Is(err, fence.ErrBadSequencer) {
				t.Errorf("after the message %q, the error is %v", body, err)
			}
		}
	})
}

func startS3(t *testing.T, n *network) *s3.Client {
	p, config := freePorts(t, 8), filepath.Join(t.TempDir(), "s3.json")
	must(t, os.WriteFile(config, []byte(`{"identities": [{"name": "test", "credentials": [{"accessKey": "test", "secretKey": "test"}], "actions": ["Admin"]}]}`), 0o600))
	start(t, "weed", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=8",
		"-volume.max=20", "-master.port="+p[0], "-master.port.grpc="+p[1], "-volume.port="+p[2], "-volume.port.grpc="+p[3],
		"-filer.port="+p[4], "-filer.port.grpc="+p[5], "-filer.localSocket=filer.sock",
		"-s3", "-s3.config="+config, "-s3.port="+p[6], "-s3.port.grpc="+p[7], "-s3.port.iceberg=0", "-s3.localSocket=s3.sock")
	client := s3.New(s3.Options{
		BaseEndpoint: aws.String("http://127.0.0.1:" + p[6]), UsePathStyle: true, Region: "local",
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
		}),
		HTTPClient: &http.Client{Transport: &http.Transport{DialContext: n.DialContext}},
	})
	await(t, func(ctx context.Context) error {
		client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: aws.String("jobs")}) // fails once the bucket exists
		_, err := s3Register(client, rand.Text()).put(ctx, []byte("ready"), nil)
		return err
	})
	return client
}

func TestS3(t *testing.T) {
	t.Parallel()
	n := new(network)
	client := startS3(t, n)
	testFaults(t, n, func(t *testing.T) list { return s3Register(client, rand.Text()).list(t) })

	t.Run("records of other locks", func(t *testing.T) {
		testOtherLocks(t, func() register[*string] { return s3Register(client, rand.Text()) })
	})
	t.Run("a value returns before a late write arrives", func(t *testing.T) {
		r := s3Register(client, rand.Text())
		_, write, err := takeOver[[]string](t.Context(), grant(epoch, 1), r.get, r.put)
		must(t, err)
		must(t, write(t.Context(), []string{"idle"}))
		late := n.delay("busy")
		must(t, write(t.Context(), []string{"busy"})) // the SDK's retry succeeds
		must(t, write(t.Context(), []string{"idle"}))
		must(t, late.arrive())
		r.list(t).expect(t, "idle")
	})
}
