package contracts

import (
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
)

// A service that uses gin hands its leadership over, and runs no POST twice.
func TestGinHandsOver(t *testing.T) {
	gin.SetMode(gin.TestMode)
	testHandovers(t, framework{route: routeWithGin, mount: mountInGin})
}

func newGin() *gin.Engine {
	router := gin.New()
	router.Use(gin.RecoveryWithWriter(io.Discard))
	return router
}

func mountInGin(h http.Handler) http.Handler {
	router := newGin()
	router.Any("/*path", gin.WrapH(h))
	return router
}

func routeWithGin(s *shop) http.Handler {
	router := newGin()
	router.POST("/orders", func(c *gin.Context) {
		var o order
		if c.BindJSON(&o) != nil {
			return
		}
		if err := o.process(c.Request.Context()); err != nil {
			c.Error(err) // gin then sets the status 200
			return
		}
		c.JSON(http.StatusOK, o.Item)
	})
	router.POST("/uploads", func(c *gin.Context) {
		header, err := c.FormFile("file")
		if err != nil {
			c.AbortWithError(http.StatusBadRequest, err)
			return
		}
		c.JSON(http.StatusOK, header.Size)
	})
	router.GET("/catalog", func(c *gin.Context) { c.File(s.catalogPath) })
	router.GET("/events", func(c *gin.Context) {
		// As in gin's examples, this looks neither at the request's context nor at write errors.
		c.Stream(func(io.Writer) bool {
			time.Sleep(eventInterval)
			c.SSEvent("", "tick")
			return s.test.Err() == nil
		})
	})
	return router
}
