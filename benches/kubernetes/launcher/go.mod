module stele.dev/launcher

go 1.26.0
