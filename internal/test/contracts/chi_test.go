package contracts

import (
	"encoding/json"
	"io"
	"net/http"
	"testing"

	"github.com/go-chi/chi/v5"
	"github.com/go-chi/chi/v5/middleware"
)

// A service that uses chi hands its leadership over, and runs no POST twice.
func TestChiHandsOver(t *testing.T) {
	testHandovers(t, framework{route: routeWithChi, mount: mountInChi})
}

func newChi() chi.Router {
	router := chi.NewRouter()
	router.Use(middleware.Recoverer)
	return router
}

func mountInChi(h http.Handler) http.Handler {
	router := newChi()
	router.Mount("/", h)
	return router
}

func routeWithChi(s *shop) http.Handler {
	router := newChi()
	router.Post("/orders", func(w http.ResponseWriter, r *http.Request) {
		var o order
		if err := json.NewDecoder(r.Body).Decode(&o); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		if err := o.process(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		json.NewEncoder(w).Encode(o.Item)
	})
	router.Post("/uploads", func(w http.ResponseWriter, r *http.Request) {
		file, header, err := r.FormFile("file")
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		defer file.Close()
		json.NewEncoder(w).Encode(header.Size)
	})
	router.Get("/catalog", func(w http.ResponseWriter, r *http.Request) { http.ServeFile(w, r, s.catalogPath) })
	router.Get("/events", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for pause(r.Context(), eventInterval) == nil {
			io.WriteString(w, tickEvent)
			w.(http.Flusher).Flush()
		}
	})
	return router
}
