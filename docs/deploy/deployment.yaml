apiVersion: apps/v1
kind: Deployment
metadata:
  name: report
spec:
  replicas: 2
  selector:
    matchLabels: {app: report}
  template:
    metadata:
      labels: {app: report}
    spec:
      serviceAccountName: app
      terminationGracePeriodSeconds: 660
      containers:
        - name: report
          image: registry.example/report:1
          command: [/usr/bin/tasklock]
          args: [schedule, nightly-report, --cron, "0 3 * * *", --zone, UTC, --max-hold, 1h, --catch-up, --drain, 10min, --, /usr/local/bin/report.sh]
          env:
            - {name: TASKLOCK_URL, value: "kubernetes://"}
