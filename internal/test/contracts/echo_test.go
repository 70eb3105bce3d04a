package contracts

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"
)

// A service that uses echo hands its leadership over, and runs no POST twice.
func TestEchoHandsOver(t *testing.T) {
	testHandovers(t, framework{route: routeWithEcho, mount: mountInEcho})
}

func newEcho() *echo.Echo {
	router := echo.New()
	router.Use(middleware.Recover())
	return router
}

func mountInEcho(h http.Handler) http.Handler {
	router := newEcho()
	router.Any("/*", echo.WrapHandler(h))
	return router
}

func routeWithEcho(s *shop) http.Handler {
	router := newEcho()
	router.POST("/orders", func(c echo.Context) error {
		var o order
		if err := c.Bind(&o); err != nil {
			return err
		}
		if err := o.process(c.Request().Context()); err != nil {
			return err
		}
		return c.JSON(http.StatusOK, o.Item)
	})
	router.POST("/uploads", func(c echo.Context) error {
		header, err := c.FormFile("file")
		if err != nil {
			return err
		}
		return c.JSON(http.StatusOK, header.Size)
	})
	router.FileFS("/catalog", filepath.Base(s.catalogPath), os.DirFS(filepath.Dir(s.catalogPath)))
	router.GET("/events", func(c echo.Context) error {
		c.Response().Header().Set(echo.HeaderContentType, "text/event-stream")
		for pause(c.Request().Context(), eventInterval) == nil {
			if _, err := io.WriteString(c.Response(), tickEvent); err != nil {
				return err
			}
			c.Response().Flush()
		}
		return nil
	})
	return router
}
